"""Decompresses an archive while it arrives: gzip, bzip2, xz or zstd, within a size limit."""

import asyncio
import bz2
import lzma
import re
import zlib
from collections.abc import AsyncIterable, Callable
from compression import zstd
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted
from shoal.common.linux.process_memory import bulk_transfer
from shoal.common.sparse_files import SparseWriter
from shoal.common.tar.stream import ZSTD
from shoal.model.errors import InvalidArgument, ResourceExhausted

_CHUNK = 1 << 20
_PIECE = 1 << 16
"""A decoder gets this much at once, because it copies the rest at the end of each frame."""
_HEAD = 10
_BZIP2 = re.compile(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)")
"""With the mark of a block or of the end, because a tar begins with a file's name."""


async def write_decompressed(archive: AsyncIterable[bytes], file: Path, limit: int) -> None:
    """Write a whole archive, decompressed, to a file."""
    with await open_in_thread(lambda: file.open("wb")) as target:
        # Some archives end in gigabytes of zeros.
        writer = SparseWriter(target.fileno(), _CHUNK)
        await decompress(archive, writer.write, limit)
        await uninterrupted(asyncio.to_thread(writer.finish))


async def decompress(
    archive: AsyncIterable[bytes], write: Callable[[bytes], object], limit: int
) -> None:
    """Pass an archive's plain content to `write`, in threads."""
    head, chunks = await peek(archive)
    decompressor = _Decompressor(head, write, limit)
    await write_in_threads(chunks, decompressor.write)
    decompressor.check_end()


async def peek(archive: AsyncIterable[bytes]) -> tuple[bytes, AsyncIterable[bytes]]:
    """Return enough of a stream's start to tell its compression, and the whole stream."""
    chunks, head = aiter(archive), b""
    while len(head) < _HEAD and (chunk := await anext(chunks, None)) is not None:
        head += chunk

    async def whole() -> AsyncIterable[bytes]:
        yield head
        async for chunk in chunks:
            yield chunk

    return head[:_HEAD], whole()


async def write_in_threads(
    chunks: AsyncIterable[bytes], write: Callable[[bytes], object]
) -> None:
    """Call `write` with batches of chunks: switching to a thread costs more than a write."""
    buffered, size = list[bytes](), 0
    with ExitStack() as stack:
        is_large = False
        async for chunk in chunks:
            buffered.append(chunk)
            size += len(chunk)
            if size >= 2 * _CHUNK:
                if not is_large:  # its end trims the heap, which small archives need not pay
                    stack.enter_context(bulk_transfer())
                    is_large = True
                await uninterrupted(asyncio.to_thread(write, b"".join(buffered)))
                buffered, size = [], 0
    await uninterrupted(asyncio.to_thread(write, b"".join(buffered)))


class _Decompressor:
    """Decompresses a stream that starts with `head`. Blocking."""

    def __init__(self, head: bytes, write: Callable[[bytes], object], limit: int) -> None:
        self._write = write
        self._left = limit
        self._limit = limit
        is_name = head.startswith(b"BZh") and not _BZIP2.match(head)
        self._new_decoder = None if is_name else _decoder_for(head)
        self._decoder: Any = self._new_decoder and self._new_decoder()

    def check_end(self) -> None:
        if self._decoder is not None and not self._decoder.eof:
            raise InvalidArgument(
                "the archive is truncated: its compressed stream is incomplete"
            )

    def write(self, chunk: bytes) -> None:
        if self._decoder is None:
            self._write_plain(chunk)
            return
        try:
            for start in range(0, len(chunk), _PIECE):
                rest = chunk[start : start + _PIECE]
                while rest:
                    rest = self._decompress_chunk(rest)
        except (zlib.error, lzma.LZMAError, zstd.ZstdError, OSError, EOFError) as error:
            if isinstance(error, OSError) and error.errno is not None:
                raise
            raise InvalidArgument(f"the archive's compression is broken: {error}") from error

    def _decompress_chunk(self, chunk: bytes) -> bytes:
        """Write one chunk of output, and return the rest of the input."""
        if self._decoder.eof:
            if not chunk.strip(b"\0"):
                return b""
            # A chunk may end within the mark of the next stream.
            new_decoder = self._new_decoder if len(chunk) < _HEAD else _decoder_for(chunk)
            if new_decoder is None:
                raise InvalidArgument("there is data after the end of the archive's stream")
            self._decoder = new_decoder()
        self._write_plain(self._decoder.decompress(chunk, _CHUNK))
        if isinstance(self._decoder, _Gzip):
            return self._decoder.left
        while not self._decoder.eof and not self._decoder.needs_input:
            self._write_plain(self._decoder.decompress(b"", _CHUNK))
        return bytes(self._decoder.unused_data) if self._decoder.eof else b""

    def _write_plain(self, plain: bytes) -> None:
        self._left -= len(plain)
        if self._left < 0:
            raise ResourceExhausted(f"the archive is larger than {self._limit} bytes")
        self._write(plain)


class _Gzip:
    """Adapts zlib's decompressor to the bz2 and lzma interface; `left` is unread input."""

    def __init__(self) -> None:
        self._inner = zlib.decompressobj(wbits=31)

    @property
    def eof(self) -> bool:
        return self._inner.eof

    @property
    def left(self) -> bytes:
        return self._inner.unused_data if self.eof else self._inner.unconsumed_tail

    def decompress(self, chunk: bytes, size: int) -> bytes:
        return self._inner.decompress(chunk, size)


def _decoder_for(head: bytes) -> Callable[[], Any] | None:
    if head.startswith(b"\x1f\x8b"):
        return _Gzip
    if head.startswith(b"BZh"):
        return bz2.BZ2Decompressor
    if head.startswith(b"\xfd7zXZ\x00"):
        return partial(lzma.LZMADecompressor, memlimit=1 << 28)
    if ZSTD.match(head):
        return zstd.ZstdDecompressor  # it refuses a window of over 128 MiB
    return None

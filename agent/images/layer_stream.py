"""Reads the bytes of an untrusted layer, inside `agent.images.unpack`."""

import hashlib
import zlib
from collections.abc import Iterator
from compression import zstd
from itertools import chain
from typing import IO, Any, Final, cast

from shoal.common.tar.reader import Refused
from shoal.common.tar.stream import CHUNK, ZSTD, ChunkStream, chunks_of

_GZIP: Final = b"\x1f\x8b"
_HEAD: Final = 4


class LayerStream(ChunkStream):
    """The byte stream of a layer: decompresses it, limits its size, and computes its diff id.

    `finish` reads what follows the archive, because the diff id covers the whole stream.
    """

    def __init__(self, source: Iterator[bytes], max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._diff = hashlib.sha256()
        first = b""
        while len(first) < _HEAD and (more := next(source, b"")):
            first += more
        chunks: Iterator[bytes] = chain((first,), source)
        if first.startswith(_GZIP):
            chunks = _gunzip(chunks)
        elif ZSTD.match(first):
            chunks = _unzstd(chunks)
        super().__init__(self._hashed(chunks))

    def finish(self) -> None:
        """Read to the end. Only zeros may follow the end of the archive."""
        while chunk := self.read(CHUNK):
            if chunk.count(0) != len(chunk):
                raise Refused("there is data after the end of the archive")

    def diff_id(self) -> str:
        return "sha256:" + self._diff.hexdigest()

    def _hashed(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            if self.total + len(chunk) > self._max_bytes:
                raise Refused(f"it unpacks to more than {self._max_bytes} bytes")
            self._diff.update(chunk)
            yield chunk


def _unzstd(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress all frames in chunks. The library refuses a window of over 128 MiB."""
    try:
        with zstd.open(cast("IO[bytes]", ChunkStream(chunks))) as plain:
            yield from chunks_of(cast("IO[bytes]", plain))
    except (zstd.ZstdError, EOFError) as error:
        raise Refused(f"its zstd stream is broken: {error}") from error


def _gunzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress all gzip members in chunks, so a gzip bomb cannot exhaust memory."""
    chunk = b""
    while chunk := chunk or next(chunks, b""):
        member: Any = zlib.decompressobj(wbits=31)
        while not member.eof:
            if not chunk:
                raise Refused("its gzip stream ends early")
            yield from _inflate(member, chunk)
            chunk = member.unused_data if member.eof else next(chunks, b"")


def _inflate(member: Any, chunk: bytes) -> Iterator[bytes]:
    while chunk and not member.eof:
        try:
            plain = member.decompress(chunk, 4 * CHUNK)
        except zlib.error as error:
            raise Refused(f"its gzip stream is broken: {error}") from error
        if plain:
            yield plain
        chunk = member.unconsumed_tail

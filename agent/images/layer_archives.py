"""Writes the blob of a new layer from a stream, and computes its digests on the way."""

import asyncio
import hashlib
from collections.abc import AsyncIterable, AsyncIterator
from pathlib import Path

import msgspec

from agent.disk.layer_writer import GZIP_MAGIC, LayerWriter
from agent.images.decompression import decompress, peek
from agent.images.written_files import LayerFiles
from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted

_CHUNK = 1 << 20
_EMPTY_TAR = bytes(1024)


class NewLayer(msgspec.Struct, frozen=True, kw_only=True):
    """A layer for a new image.

    Attributes:
        diff_id: the digest of its uncompressed archive.
        blob: the digest of the stored archive, which is gzip if the two differ.
        archive: None if the store has it, and keeps it meanwhile.
        files: its files, if they need no unpacking.
        recipe: by which later builds can find it.
    """

    diff_id: str
    blob: str
    archive: Path | None = None
    files: LayerFiles | None = None
    recipe: str = ""


async def write_layer(
    archive: AsyncIterable[bytes], file: Path, limit: int, *, is_compressed: bool
) -> NewLayer:
    """Write an archive of any compression as a gzipped or a plain blob."""

    def finish() -> None:
        if not writer.size:  # treat no data as an empty archive
            writer.write(_EMPTY_TAR)
        writer.finish()

    with await open_in_thread(lambda: file.open("wb")) as target:
        writer = await uninterrupted(
            asyncio.to_thread(LayerWriter, target.fileno(), is_compressed=is_compressed)
        )
        await decompress(archive, writer.write, limit)
        await uninterrupted(asyncio.to_thread(finish))
    return NewLayer(diff_id=writer.diff_id, blob=writer.blob, archive=file)


async def copy_layer(blob: AsyncIterable[bytes], file: Path, limit: int) -> NewLayer:
    """Write a plain or gzipped blob unchanged, so that it keeps its digest."""
    head, chunks = await peek(blob)
    if not head.startswith(GZIP_MAGIC):
        return await write_layer(chunks, file, limit, is_compressed=False)
    plain = hashlib.sha256()

    async def copied() -> AsyncIterator[bytes]:
        async for chunk in chunks:
            await uninterrupted(asyncio.to_thread(writer.write, chunk))
            yield chunk

    with await open_in_thread(lambda: file.open("wb")) as target:
        writer = LayerWriter(target.fileno(), is_compressed=False)
        await decompress(copied(), plain.update, limit)
        await uninterrupted(asyncio.to_thread(writer.finish))
    return NewLayer(diff_id=f"sha256:{plain.hexdigest()}", blob=writer.blob, archive=file)


async def read_chunks(file: Path) -> AsyncIterator[bytes]:
    """Yield the chunks of a local layer."""
    with await open_in_thread(lambda: file.open("rb")) as content:
        while chunk := await asyncio.to_thread(content.read, _CHUNK):
            yield chunk

"""Compresses plain layers on their way between nodes, with HTTP's `Content-Encoding`."""

import asyncio
import zlib
from collections.abc import AsyncIterable, AsyncIterator
from typing import Final

import aiohttp

from agent.disk.layer_writer import GZIP_HEADER, deflate_block, gzip_trailer

GZIP: Final = "gzip"
_CHUNK = 1 << 20


async def encoded(
    chunks: AsyncIterable[bytes], threads: asyncio.Semaphore
) -> AsyncIterator[bytes]:
    """Yield a gzip stream. Nothing is held back, because the source may still be arriving.

    All streams share `threads`; one that waits for its source or its reader holds none.
    """
    checksum = size = 0

    def deflate(chunk: bytes) -> bytes:
        nonlocal checksum, size
        checksum, size = zlib.crc32(chunk, checksum), size + len(chunk)
        return deflate_block(chunk)

    yield GZIP_HEADER
    async for chunk in chunks:
        async with threads:
            block = await asyncio.to_thread(deflate, chunk)
        yield block
    yield gzip_trailer(checksum, size)


async def decoded(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Yield a blob from a response. The caller verifies its size and digest.

    Only a requested encoding counts: some registries declare one for blobs that are gzip files.
    """
    is_requested = response.request_info.headers.get("Accept-Encoding") == GZIP
    if not is_requested or response.headers.get("Content-Encoding") != GZIP:
        async for chunk in response.content.iter_any():
            yield chunk
        return
    inflater = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
    async for chunk in response.content.iter_any():
        rest = chunk
        while rest:
            try:
                plain = await asyncio.to_thread(inflater.decompress, rest, _CHUNK)
            except zlib.error as error:
                raise aiohttp.ClientPayloadError(f"broken gzip stream: {error}") from error
            if inflater.unused_data:
                raise aiohttp.ClientPayloadError("data after the end of the gzip stream")
            yield plain
            rest = inflater.unconsumed_tail
    if not inflater.eof:
        raise aiohttp.ClientPayloadError("the gzip stream ends early")

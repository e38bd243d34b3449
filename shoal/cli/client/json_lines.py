"""Reads a response that has one JSON object per line, and keep-alive lines."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator

import msgspec

from shoal.common.line_buffer import LineBuffer
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS

_SILENCE_SECONDS = 6 * KEEP_ALIVE_SECONDS


async def json_lines[T](
    chunks: AsyncIterator[bytes], kind: type[T], silence: float | None = _SILENCE_SECONDS
) -> AsyncGenerator[T]:
    """Yield the objects until the response ends, or is silent for `silence` seconds."""
    buffer = LineBuffer()
    while chunk := await _next_chunk(chunks, silence):
        for line in buffer.feed(chunk):
            yield msgspec.json.decode(line, type=kind)


async def _next_chunk(chunks: AsyncIterator[bytes], silence: float | None) -> bytes:
    try:
        async with asyncio.timeout(silence):
            return await anext(chunks, b"")
    except TimeoutError:
        return b""

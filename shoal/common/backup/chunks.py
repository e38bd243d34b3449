"""Reads exact byte counts from a stream of arbitrarily sized chunks."""

from collections.abc import AsyncIterable, AsyncIterator


class ChunkReader:
    """Reads the start of a stream; iterating yields the rest."""

    def __init__(self, chunks: AsyncIterable[bytes]) -> None:
        self._chunks = aiter(chunks)
        self._buffer = bytearray()

    async def peek(self, size: int) -> bytes:
        """Return the next `size` bytes (fewer at EOF) without consuming them."""
        while len(self._buffer) < size:
            if (chunk := await anext(self._chunks, None)) is None:
                break
            self._buffer += chunk
        return bytes(self._buffer[:size])

    async def read(self, size: int) -> bytes:
        data = await self.peek(size)
        del self._buffer[:size]
        return data

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._buffer:
            yield await self.read(len(self._buffer))
        async for chunk in self._chunks:
            yield chunk

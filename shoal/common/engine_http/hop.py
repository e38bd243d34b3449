"""Frames the input of hijacked connections between two Shoal servers. Pure.

asyncio cannot half-close a TLS connection, but `docker exec -i` closes its input and keeps
reading. So a manager that forwards a client's input to an agent prefixes each chunk with its
length; an empty chunk means EOF.
"""

import struct
from collections.abc import Iterator

HOP = "X-Shoal-Hop"
"""Header of requests that a manager forwards to an agent, which must not forward them again."""

_LENGTH = struct.Struct(">I")


def length_prefixed(data: bytes) -> bytes:
    """Encode a chunk of input; b"" means EOF."""
    return _LENGTH.pack(len(data)) + data


class LengthPrefixDecoder:
    """Decodes `length_prefixed` chunks, however the bytes are split."""

    def __init__(self) -> None:
        self._buffer = b""
        self._remaining = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the input received so far; b"" means EOF."""
        self._buffer += data
        while self._buffer:
            if self._remaining:
                taken, self._buffer = (
                    self._buffer[: self._remaining],
                    self._buffer[self._remaining :],
                )
                self._remaining -= len(taken)
                yield taken
                continue
            if len(self._buffer) < _LENGTH.size:
                return
            (self._remaining,) = _LENGTH.unpack_from(self._buffer)
            self._buffer = self._buffer[_LENGTH.size :]
            if not self._remaining:
                yield b""

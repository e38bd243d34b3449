"""A connection taken over from HTTP for raw bytes in both directions, with half-close.

aiohttp closes a connection when the client half-closes it, which `docker run` without `-i` does
immediately: all output would be lost. So the transport gets this protocol instead, whose
`eof_received` keeps it open. aiohttp's protocol is still notified when the connection is lost,
and cancels the handler. Created by `Call.hijack`.
"""

import asyncio
import contextlib
import fcntl
import socket
import sys
import termios
from collections import deque
from typing import override

from aiohttp import web

_MAX_BUFFERED = 1 << 18
_HEAD_SECONDS = 0.1
_POLL_SECONDS = 0.001  # the kernel has no event for this


def _unread_bytes(fd: int) -> int:
    """Return how many bytes the other end of a unix socket has not read yet."""
    if fd < 0:
        return 0
    return int.from_bytes(fcntl.ioctl(fd, termios.TIOCOUTQ, bytes(4)), sys.byteorder)


class HijackedResponse(web.StreamResponse):
    """Placeholder that a handler returns after a hijack: its response is already written."""

    @override
    async def prepare(self, request: web.BaseRequest) -> None:
        self.force_close()

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        return


class Connection(asyncio.Protocol):
    """A hijacked connection for one reader and one writer, with a bounded buffer each way."""

    def __init__(self, transport: asyncio.Transport, aiohttp: asyncio.BaseProtocol) -> None:
        self._transport = transport
        self._aiohttp = aiohttp
        self._received: deque[bytes] = deque()
        self._buffered = 0
        self._ended = False
        self._lost = False
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self._head_sent = False

    @override
    def data_received(self, data: bytes) -> None:
        self._received.append(data)
        self._buffered += len(data)
        self._readable.set()
        if self._buffered > _MAX_BUFFERED and not self._transport.is_closing():
            self._transport.pause_reading()

    @override
    def eof_received(self) -> bool:
        self._ended = True
        self._readable.set()
        return True

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._ended = self._lost = True
        self._readable.set()
        self._writable.set()
        self._aiohttp.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        self._writable.clear()

    @override
    def resume_writing(self) -> None:
        self._writable.set()

    async def read(self) -> bytes:
        """Return the client's next bytes, or b"" at EOF."""
        while not self._received:
            if self._ended:
                return b""
            self._readable.clear()
            await self._readable.wait()
        data = self._received.popleft()
        self._buffered -= len(data)
        if self._buffered <= _MAX_BUFFERED and not (
            self._ended or self._transport.is_closing()
        ):
            self._transport.resume_reading()
        return data

    async def write(self, data: bytes) -> None:
        """Send data, waiting for a slow client; ConnectionResetError if it has disconnected."""
        if self._lost or self._transport.is_closing():
            raise ConnectionResetError("the client has closed the connection")
        if self._head_sent:
            self._head_sent = False
            await self._wait_until_read()
        self._transport.write(data)
        await self._writable.wait()

    async def _wait_until_read(self) -> None:
        """Give the client a moment to read the headers before more is sent.

        Many clients read headers through a buffer, then the raw socket, and lose data that
        arrived with the headers. The kernel reports unread bytes for unix sockets only.
        """
        sock = self._transport.get_extra_info("socket")
        if sock is None or sock.family != socket.AF_UNIX:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_HEAD_SECONDS):
                while not self._lost and _unread_bytes(sock.fileno()):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_SECONDS)

    def write_eof(self) -> None:
        """Half-close the connection; the client may still send."""
        if self._transport.can_write_eof() and not self._transport.is_closing():
            self._transport.write_eof()

    def close(self) -> HijackedResponse:
        """Flush and close the connection; return the handler's return value."""
        self._transport.close()
        return HijackedResponse()

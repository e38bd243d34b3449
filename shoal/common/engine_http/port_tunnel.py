"""Carries the TCP connections of `shoal forward` over one hijacked connection.

Both ends use `PortTunnel`. `docs/design/api.md` describes the frames.
"""

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count

from shoal.common.aio.background import TaskOwner
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.waiting import wait_for_event
from shoal.model.errors import ClusterError

MAX_CONNECTIONS = 512
_OPEN, _DATA, _END, _ACK, _RESET, _PING = range(6)
_HEADER = struct.Struct(">BLH")
_CHUNK = 0xFFFF
_WINDOW = 8 * _CHUNK
_PING_SECONDS, _SILENT_SECONDS, _DRAIN_SECONDS = 15.0, 60.0, 5.0

Connect = Callable[[], Awaitable[socket.socket]]


class _Channel:
    """One connection. `has_ended` and `is_reset` are what the other end has reported."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.received = bytearray()
        self.unacknowledged = 0
        self.has_ended = self.is_reset = self.is_read = self.is_broken = False
        self.refusal = ""
        self.changed, self.acknowledged = asyncio.Event(), asyncio.Event()

    def reset(self, refusal: str = "") -> None:
        self.is_reset, self.refusal = True, self.refusal or refusal
        self.changed.set()
        self.acknowledged.set()


def reset_on_close(connection: socket.socket) -> None:
    """Let the peer see an error, so that it does not take partial data for all of it."""
    with suppress(OSError):  # macOS refuses options once the peer has reset it
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class PortTunnel(TaskOwner):
    """One end of a tunnel. The client calls `carry`; the node passes `connect`.

    All sockets must be non-blocking.
    """

    def __init__(
        self,
        read: Callable[[], Awaitable[bytes]],
        write: Callable[[bytes], Awaitable[None]],
        connect: Connect | None = None,
    ) -> None:
        super().__init__()
        self.is_open = True
        self._read_peer, self._write_peer, self._connect = read, write, connect
        self._channels: dict[int, _Channel] = {}
        self._numbers = count(1)
        self._buffer = bytearray()
        self._writing = asyncio.Lock()
        self._emptied = asyncio.Event()

    async def run(self) -> None:
        """Receive until the other end closes, is silent, or breaks the protocol."""
        try:
            async with self, alongside(self._ping()):
                with suppress(OSError):
                    while True:
                        kind, number, size = _HEADER.unpack(await self._read(_HEADER.size))
                        await self._receive(kind, number, await self._read(size))
        finally:
            self.is_open = False
            for channel in self._channels.values():
                channel.reset()

    async def drain(self) -> None:
        """Give the connections a moment to deliver their last data."""
        if self._channels:
            self._emptied.clear()
            await wait_for_event(self._emptied, _DRAIN_SECONDS)

    async def carry(self, connection: socket.socket) -> str:
        """Copy a connection until it ends. Return why the node has refused it, if it has."""
        channel = self._add(next(self._numbers))
        try:
            await self._send(_OPEN, channel.number)
            await self._copy(channel, connection)
        finally:
            self._remove(channel)
        return channel.refusal

    def _add(self, number: int) -> _Channel:
        channel = self._channels[number] = _Channel(number)
        channel.is_reset = not self.is_open
        return channel

    def _remove(self, channel: _Channel) -> None:
        del self._channels[channel.number]
        if not self._channels:
            self._emptied.set()

    async def _read(self, size: int) -> bytearray:
        while len(self._buffer) < size:
            async with asyncio.timeout(_SILENT_SECONDS):
                if not (data := await self._read_peer()):
                    raise ConnectionResetError("the tunnel was closed")
            self._buffer += data
            await asyncio.sleep(0)  # a read from a fast peer never yields
        taken = self._buffer[:size]
        del self._buffer[:size]
        return taken

    async def _send(self, kind: int, number: int, payload: bytes = b"") -> None:
        with suppress(OSError):  # `run` notices it too, and resets all connections
            async with self._writing:
                if self.is_open:
                    await self._write_peer(_HEADER.pack(kind, number, len(payload)) + payload)

    async def _ping(self) -> None:
        while True:
            await asyncio.sleep(_PING_SECONDS)
            await self._send(_PING, 0)

    async def _receive(self, kind: int, number: int, payload: bytearray) -> None:
        if (channel := self._channels.get(number)) is None:
            if kind == _OPEN and self._connect and len(self._channels) < MAX_CONNECTIONS:
                self._start_task(self._accept(self._add(number), self._connect), "forward")
            elif kind == _OPEN:
                limit = b"the limit of %d open connections is reached" % MAX_CONNECTIONS
                await self._send(_RESET, number, limit)
            return
        if kind == _DATA:
            channel.received += payload
            if len(channel.received) > _WINDOW + _CHUNK:
                raise ConnectionAbortedError("the other end ignores the window")
        elif kind == _ACK:
            channel.unacknowledged -= int.from_bytes(payload[:4])
            channel.acknowledged.set()
        elif kind == _END:
            channel.has_ended = True
        elif kind == _RESET:
            channel.reset(payload.decode(errors="replace"))
        channel.changed.set()

    async def _accept(self, channel: _Channel, connect: Connect) -> None:
        try:
            with await connect() as connection:
                await self._copy(channel, connection)
        except (ClusterError, OSError) as error:
            await self._send(_RESET, channel.number, str(error).encode())
        finally:
            self._remove(channel)

    async def _copy(self, channel: _Channel, connection: socket.socket) -> None:
        """Use no asyncio streams: when a write fails, they drop the unread response."""
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        is_delivered = False
        try:
            async with alongside(self._read_socket(channel, connection)):
                while True:
                    channel.changed.clear()
                    if channel.is_read and channel.is_broken:
                        await self._send(_RESET, channel.number)
                        break
                    if channel.received:
                        await self._write_socket(channel, connection)
                    elif channel.has_ended and not is_delivered:
                        is_delivered = True
                        with suppress(OSError):
                            connection.shutdown(socket.SHUT_WR)
                    elif channel.is_reset or (is_delivered and channel.is_read):
                        break
                    else:
                        await channel.changed.wait()
        finally:
            if not is_delivered:
                reset_on_close(connection)

    async def _write_socket(self, channel: _Channel, connection: socket.socket) -> None:
        data, channel.received = channel.received, bytearray()
        try:
            await asyncio.get_running_loop().sock_sendall(connection, data)
        except OSError:
            channel.is_broken = True
        await self._send(_ACK, channel.number, len(data).to_bytes(4))

    async def _read_socket(self, channel: _Channel, connection: socket.socket) -> None:
        try:
            while data := await asyncio.get_running_loop().sock_recv(connection, _CHUNK):
                if channel.is_reset:  # its peer may read only after it has written all
                    await asyncio.sleep(0)
                    continue
                channel.unacknowledged += len(data)
                await self._send(_DATA, channel.number, data)
                while channel.unacknowledged >= _WINDOW and not channel.is_reset:
                    channel.acknowledged.clear()
                    await channel.acknowledged.wait()
        except OSError:
            channel.is_broken = True
        if not channel.is_broken:
            await self._send(_END, channel.number)
        channel.is_read = True
        channel.changed.set()

"""The connection to a log server: opened for the first message, and again after an error."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Mapping
from contextlib import nullcontext
from typing import Any

import msgspec

from shoal.common.aio.unix_connections import open_unix_streams
from shoal.common.clock import monotonic
from shoal.common.outbound.http_client import public_tls_context
from shoal.model.formats.addresses import host_and_port
from shoal.model.logs.forwarding import Address

TIMEOUT_SECONDS = 10.0
"""Time limit for connecting, and for sending one message."""


class Message(msgspec.Struct, frozen=True):
    """What to send, and the acknowledgement to wait for, if the server sends one."""

    data: bytes
    acknowledgement: bytes = b""


class Connection:
    """Sends messages in order. Messages that a server has not read when it stops are lost.

    Attributes:
        failure: while no message gets through, when that began and the latest reason.
    """

    def __init__(self, address: Address, options: Mapping[str, str]) -> None:
        self._address = address
        self.failure: tuple[float, str] | None = None
        self._options = options
        self._datagrams: socket.socket | None = None
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def send(self, message: Message) -> None:
        """Send a message, and wait for its acknowledgement if it has one.

        Raises:
            OSError: it failed (or `TimeoutError`, a subclass); the next call connects again.
        """
        try:
            if self._address.kind in ("udp", "unixgram"):
                await self._send_datagram(message)
            else:
                await self._write(message)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError) and error.errno != errno.EMSGSIZE:
                since = self.failure[0] if self.failure else monotonic()
                self.failure = since, str(error) or "it does not respond"
            raise
        self.failure = None

    @property
    def server(self) -> str:
        """The server's host and port, or its socket's path."""
        return self._address.path or host_and_port(self._address.host, self._address.port)

    def close(self) -> None:
        """Close the connection; the next `send` opens it again."""
        if self._datagrams is not None:
            self._datagrams.close()
        if self._streams is not None:
            self._streams[1].close()
        self._datagrams = self._streams = None

    async def _send_datagram(self, message: Message) -> None:
        if self._datagrams is None:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                self._datagrams = await self._open_datagrams()
        try:
            self._datagrams.send(message.data)
        except BlockingIOError:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await asyncio.get_running_loop().sock_sendall(self._datagrams, message.data)

    async def _open_datagrams(self) -> socket.socket:
        address, loop = self._address, asyncio.get_running_loop()
        if address.kind == "unixgram":
            return await _connected_socket(socket.AF_UNIX, address.path)
        found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
        family, _, _, _, target = found[0]
        return await _connected_socket(family, target)

    async def _write(self, message: Message) -> None:
        if self._streams is not None and self._streams[0].at_eof():
            self.close()  # the server has closed it
        if self._streams is None:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                self._streams = await self._open_stream()
        reader, writer = self._streams
        writer.write(message.data)
        expected = message.acknowledgement
        may_wait = expected or writer.transport.get_write_buffer_size()
        # A timer for each line would cost more than the write.
        async with asyncio.timeout(TIMEOUT_SECONDS) if may_wait else nullcontext():
            await writer.drain()
            if expected and await _read(reader, len(expected)) != expected:
                raise ConnectionError("the log server sent a wrong acknowledgement")

    async def _open_stream(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        address = self._address
        if address.kind == "unix":
            return await open_unix_streams(address.path)
        tls = (
            await asyncio.to_thread(_tls_context, self._options)
            if address.kind == "tls"
            else None
        )
        return await asyncio.open_connection(address.host, address.port, ssl=tls)


async def _read(reader: asyncio.StreamReader, size: int) -> bytes:
    try:
        return await reader.readexactly(size)
    except EOFError as error:
        raise ConnectionError("the log server has not acknowledged a line") from error


async def _connected_socket(family: socket.AddressFamily, target: Any) -> socket.socket:
    """Return a datagram socket that is connected to one address."""
    connected = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        await asyncio.get_running_loop().sock_connect(connected, target)
    except BaseException:
        connected.close()
        raise
    return connected


def _tls_context(options: Mapping[str, str]) -> ssl.SSLContext:
    """Return the TLS context from the `syslog-tls-*` options, which name host files."""
    context = public_tls_context(options.get("syslog-tls-ca-cert") or None)
    if "syslog-tls-skip-verify" in options:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if certificate := options.get("syslog-tls-cert"):
        context.load_cert_chain(certificate, options.get("syslog-tls-key") or None)
    return context

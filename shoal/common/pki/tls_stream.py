"""A TLS connection that supports half-close.

asyncio's TLS closes both directions when the client half-closes. `docker run` and `docker exec
-i` do that early and keep reading, so their output would be lost.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Any

import structlog

_log = structlog.get_logger(__name__)


_CHUNK = 1 << 16
_LINGER_SECONDS = 2.0
_NOT_TLS_RESPONSE = (
    b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"Client sent an HTTP request to an HTTPS server.\n"
)
"""Go's reply to plain HTTP on a TLS port, which the docker CLI displays."""


class TlsStream:
    """TLS over an asyncio stream: the client side with `server_name`, else the server side."""

    def __init__(
        self,
        context: ssl.SSLContext,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        server_name: str | None = None,
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_name is None,
            server_hostname=server_name,
        )

    async def handshake(self) -> None:
        """Do the TLS handshake, which checks the peer's certificate.

        Raises:
            ssl.SSLError: the peer was rejected and has been sent an alert.
            ConnectionError: the peer has disconnected.
        """

        def shake() -> bool:
            self._tls.do_handshake()
            return True

        try:
            shaken = await self._run_step(shake, default=False)
        except ssl.SSLError as error:
            if error.reason == "HTTP_REQUEST":
                self._writer.write(_NOT_TLS_RESPONSE)
            raise
        if not shaken:
            raise ConnectionResetError("the peer disconnected during the TLS handshake")

    @property
    def peer_name(self) -> str:
        """The common name in the peer's certificate, or else its serial number."""
        certificate: dict[str, Any] = self._tls.getpeercert() or {}
        subject = dict(pair for part in certificate.get("subject", ()) for pair in part)
        return subject.get("commonName") or f"certificate {certificate.get('serialNumber')}"

    @property
    def peer_certificate(self) -> bytes | None:
        """The peer's verified certificate in DER, if it presented one."""
        return self._tls.getpeercert(binary_form=True)

    async def read(self) -> bytes:
        """Return the next bytes; b"" at EOF or after a disconnect."""
        try:
            return await self._run_step(lambda: self._tls.read(_CHUNK), default=b"")
        except OSError:
            return b""

    async def write(self, data: bytes) -> None:
        """Send data; wait while the peer reads too slowly."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]
        self._flush_outgoing()
        await self._writer.drain()

    async def end(self) -> None:
        """Half-close, then close the connection once the client has the output.

        Input that still arrives is discarded. If the connection were closed with unread input,
        the kernel would drop output that the client has not read yet.
        """
        # OpenSSL raises an error because the client has not closed its side yet.
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()
        try:
            async with asyncio.timeout(_LINGER_SECONDS):
                self._flush_outgoing()
                self._writer.write_eof()
                while await self._reader.read(_CHUNK):
                    pass
        except OSError, TimeoutError:
            _log.debug("client disconnected before the end of the response")
        finally:
            self._writer.close()

    async def _run_step[T](self, step: Callable[[], T], *, default: T) -> T:
        """Retry an OpenSSL call as input arrives; return `default` on disconnect."""
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                self._flush_outgoing()
            data = await self._reader.read(_CHUNK)
            if not data:
                return default  # old clients half-close only the TCP connection
            self._incoming.write(data)

    def _flush_outgoing(self) -> None:
        """Send OpenSSL's pending output."""
        if data := self._outgoing.read():
            self._writer.write(data)

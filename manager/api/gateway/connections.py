"""The TLS connections of the user API port.

asyncio's own TLS cannot half-close, which `docker run` and `docker exec` need. So `TlsStream`
decrypts, and the HTTP server gets one end of a socket pair.
"""

import asyncio
import socket
import ssl
from collections import Counter
from contextlib import closing
from typing import NamedTuple

import structlog

from manager.access.dashboard_domain import OwnDomain
from manager.access.settings import Settings
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_connection import ClientConnection, ClientConnections
from shoal.common.linux.keep_alive import enable_keep_alive
from shoal.common.pki.tls import server_context_of
from shoal.common.pki.tls_stream import TlsStream
from shoal.model.ingress.delivery import INGRESS_KEY_HEADER

_log = structlog.get_logger(__name__)

MAX_CONNECTIONS = 1024
MAX_PER_ADDRESS = 256
_HANDSHAKE_SECONDS = 10.0


class Peer(NamedTuple):
    """A client's IP address, and its verified certificate in DER if it presented one."""

    address: str
    certificate: bytes | None


class _Credentials(NamedTuple):
    key_pem: bytes
    certificate_pem: bytes
    roots_pem: bytes


class Connections:
    """Relays TLS connections to the HTTP server, and tracks their peers."""

    def __init__(self, settings: Settings, domain: OwnDomain) -> None:
        self._settings = settings
        self._domain = domain
        self._peers: dict[asyncio.BaseTransport | None, Peer] = {}
        self._open: Counter[str] = Counter()
        self._unasked: dict[ClientConnection, str] = {}
        """The addresses of the connections that were not asked for a client certificate."""
        self._contexts: dict[tuple[str, bool], ssl.SSLContext] = {}

    def peer(self, call: Call) -> Peer:
        """Return the client of a request; for the ingress's, the one that it reports."""
        peer = self._peers.get(call.request.transport, Peer("", None))
        headers = call.request.headers
        if not self._domain.is_ingress_key(headers.get(INGRESS_KEY_HEADER, "")):
            return peer
        visitor = self._domain.visitor(headers.get("X-Forwarded-For", ""))
        return Peer(visitor or peer.address, None)

    async def serve(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        http: ClientConnections,
    ) -> None:
        address = (writer.get_extra_info("peername") or ("",))[0]
        if self._open[address] >= MAX_PER_ADDRESS or self._open.total() >= MAX_CONNECTIONS:
            writer.close()
            return
        self._open[address] += 1
        try:
            enable_keep_alive(writer.get_extra_info("socket"))
            context = self._context()
            asks = context.verify_mode != ssl.CERT_NONE
            client = TlsStream(context, reader, writer)
            try:
                await self._handshake(client, address, asks=asks)
                peer = Peer(address, client.peer_certificate)
                await self._relay(client, peer, http, asked=asks)
            except OSError as error:  # includes ssl.SSLError and TimeoutError
                _log.debug("TLS client refused", peer=address, reason=str(error))
            await client.end()
        except Exception:  # noqa: BLE001 - an error in one connection must not end the others
            _log.exception("TLS connection failed")
        finally:
            self._open -= Counter([address])
            writer.close()

    async def _handshake(self, client: TlsStream, address: str, *, asks: bool) -> None:
        """Shake hands; if the client gives up when asked, close its unasked connections.

        Chromium cancels a WebSocket that is asked for a certificate, until it has answered that
        question for an HTTP request. It would not while it can reuse a connection from before
        the cluster's first token or certificate.
        """
        try:
            async with asyncio.timeout(_HANDSHAKE_SECONDS):
                await client.handshake()
        except OSError:
            for connection, other in self._unasked.items():
                if asks and other == address:
                    connection.close_when_idle()
            raise

    async def _relay(
        self, client: TlsStream, peer: Peer, http: ClientConnections, *, asked: bool
    ) -> None:
        ours, theirs = socket.socketpair()
        try:
            reader, writer = await asyncio.open_unix_connection(sock=ours)
        except BaseException:
            theirs.close()
            raise
        with closing(writer):
            loop = asyncio.get_running_loop()
            served, connection = await loop.connect_accepted_socket(http, theirs)
            self._peers[served] = peer
            if not asked:
                self._unasked[connection] = peer.address
            try:
                server = reverse_proxy.PlainUpstream(reader, writer)
                await reverse_proxy.copy_both_ways(client, server, upgraded=True)
            finally:
                del self._peers[served]
                self._unasked.pop(connection, None)
                served.close()

    def _context(self) -> ssl.SSLContext:
        """Return the TLS context; it asks for client certificates only if a user has one."""
        settings, asks = self._settings.get(), self._settings.has_client_certificates()
        key = (settings.certificate, asks)
        if key not in self._contexts:
            credentials = _Credentials(
                self._settings.server_key(settings),
                settings.certificate.encode(),
                settings.ca.encode(),
            )
            mode = ssl.CERT_OPTIONAL if asks else ssl.CERT_NONE
            self._contexts = {key: server_context_of(credentials, mode)}
        return self._contexts[key]

"""The tests' HTTPS server stops without the help of its clients."""

import asyncio
import socket
import ssl
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from tests.integration.ingress.tls_backend import tls_backend
from tests.polling import until
from tests.servers.tls_authority import TlsAuthority


@pytest.fixture
def accepted(monkeypatch: pytest.MonkeyPatch) -> list[socket.socket]:
    connections, accept = [], socket.socket.accept

    def record(listener: socket.socket) -> tuple[socket.socket, object]:
        connection, peer = accept(listener)
        connections.append(connection)
        return connection, peer

    monkeypatch.setattr(socket.socket, "accept", record)
    return connections


@pytest.mark.parametrize("handshake", [True, False], ids=["after handshake", "before"])
async def test_connection_of_a_silent_client_is_closed(
    tmp_path: Path, handshake: bool, accepted: list[socket.socket]
) -> None:
    authority, serving = TlsAuthority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(*authority.sign("server"))
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.load_verify_locations(authority.file)
    with trusting.wrap_socket(
        socket.socket(), server_hostname="127.0.0.1", do_handshake_on_connect=False
    ) as client:
        async with tls_backend(AsyncMock(), serving) as port:
            await asyncio.to_thread(client.connect, ("127.0.0.1", port))
            await until(lambda: accepted, seconds=None, pause=0.005)
            if handshake:
                await asyncio.to_thread(client.do_handshake)
        assert [connection.fileno() for connection in accepted] == [-1]

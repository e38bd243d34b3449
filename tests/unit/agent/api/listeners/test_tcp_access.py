"""TCP connections that close abruptly."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.api.listeners.tcp_access import TcpAccess
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.engine_http.unix_client import connect_with_retries
from shoal.common.host.config import HostConfig
from tests.loopback import free_port
from tests.tls_authority import TlsAuthority
from tests.unit.agent.api.listeners.test_read_only_socket import Follower

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture
def follower() -> Follower:
    return Follower()


@pytest.fixture
async def connection(tmp_path: Path, follower: Follower) -> AsyncIterator[Connection]:
    """A TLS connection with a client certificate, to an endless stream."""
    authority = TlsAuthority(tmp_path)
    certificate, key = map(str, authority.sign("both"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority.file)
    context.load_cert_chain(certificate, key)
    port = free_port()
    config = HostConfig(
        hosts=(f"tcp://127.0.0.1:{port}",),
        tlscacert=str(authority.file),
        tlscert=certificate,
        tlskey=key,
    )
    router = Router()
    router.add("GET", "/events", follower, stream=True)
    path = tmp_path / "docker.sock"
    async with EngineServer(router) as server, TcpAccess(config, path, {}, SystemClock()):
        await server.serve_unix(path)
        reader, writer = await connect_with_retries(
            lambda: asyncio.open_connection("127.0.0.1", port, ssl=context)
        )
        writer.write(b"GET /events HTTP/1.1\r\nHost: d\r\n\r\n")
        await reader.readuntil(b"hush")
        yield reader, writer
        writer.transport.abort()


@pytest.mark.parametrize("end", ["abort", "close"])
async def test_client_disconnect_cancels_the_handler(
    connection: Connection, follower: Follower, end: str
) -> None:
    assert not follower.left.is_set()
    getattr(connection[1].transport, end)()
    await follower.left.wait()

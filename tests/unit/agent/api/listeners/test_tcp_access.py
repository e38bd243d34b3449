"""TCP connections that close abruptly, or stall."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from agent.api.listeners.tcp_access import TcpAccess
from agent.loops import run_once
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.engine_http.unix_client import connect_with_retries
from shoal.common.host.config import HostConfig
from tests.loopback import free_port
from tests.servers.tls_authority import TlsAuthority
from tests.unit.agent.api.listeners.test_read_only_socket import Follower

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture
def follower() -> Follower:
    return Follower()


@asynccontextmanager
async def connected(path: Path) -> AsyncIterator[Connection]:
    """Offer a socket on TCP, and connect with a client certificate."""
    authority = TlsAuthority(path.parent)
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
    async with TcpAccess(config, path, {}, SystemClock(), run_once):
        yield await connect_with_retries(
            lambda: asyncio.open_connection("127.0.0.1", port, ssl=context)
        )


@pytest.fixture
async def connection(tmp_path: Path, follower: Follower) -> AsyncIterator[Connection]:
    """A connection to an endless stream."""
    router = Router()
    router.add("GET", "/events", follower, stream=True)
    path = tmp_path / "docker.sock"
    async with EngineServer(router) as server:
        await server.serve_unix(path)
        async with connected(path) as (reader, writer):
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


async def test_client_that_does_not_read_cannot_block_the_stop(tmp_path: Path) -> None:
    stalled = asyncio.Event()

    async def fill(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(TimeoutError):
            while True:
                writer.write(bytes(1 << 16))
                async with asyncio.timeout(0.3):
                    await writer.drain()
        writer.transport.abort()
        stalled.set()

    path = tmp_path / "docker.sock"
    with closing(await asyncio.start_unix_server(fill, path)):
        async with asyncio.timeout(20), connected(path) as (_, client):
            await stalled.wait()
    address = client.get_extra_info("peername")
    client.transport.abort()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(*address)

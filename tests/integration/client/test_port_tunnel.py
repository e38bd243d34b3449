"""Both ends of the tunnel of `shoal forward`, with real TCP connections."""

import asyncio
import socket
from contextlib import ExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest

from shoal.cli.client.relay import RemoteConnection
from shoal.common.aio.concurrent import alongside
from shoal.common.engine_http import port_tunnel
from shoal.common.engine_http.port_tunnel import PortTunnel, reset_on_close


@asynccontextmanager
async def tunnel():
    """Yield `open`, which returns a client's and a server's socket, and the `link`."""
    waiting = asyncio.Queue()

    def pair():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ends = socket.create_connection(listener.getsockname()), listener.accept()[0]
        for end in ends:
            stack.enter_context(end).settimeout(0)
        return ends

    async def carry(connection):
        with connection:
            await laptop.carry(connection)

    def open_connection():
        (client, accepted), (dialed, server) = pair(), pair()
        waiting.put_nowait(dialed)
        carrying.append(group.create_task(carry(accepted)))
        return client, server

    with ExitStack() as stack:
        near, far = [await asyncio.open_unix_connection(sock=s) for s in socket.socketpair()]
        for _, writer in (near, far):
            stack.callback(writer.transport.abort)
        laptop, carrying = PortTunnel(*RemoteConnection.of(*near)[:2]), []
        node = PortTunnel(*RemoteConnection.of(*far)[:2], waiting.get)
        async with alongside(laptop.run(), node.run()), asyncio.TaskGroup() as group:
            yield SimpleNamespace(open=open_connection, link=near[1].transport)
            for task in carrying:
                task.cancel()


def receive(connection):
    return asyncio.get_running_loop().sock_recv(connection, 1 << 20)


async def check_passes(sender, receiver):
    sender.send(b"x")
    assert await receive(receiver) == b"x"


@pytest.mark.parametrize("order", [1, -1])
async def test_either_side_can_half_close(order):
    async with tunnel() as ends:
        first, second = ends.open()[::order]
        first.shutdown(socket.SHUT_WR)
        assert await receive(second) == b""
        await check_passes(second, first)
        second.close()
        assert await receive(first) == b""


@pytest.mark.parametrize("order", [1, -1])
async def test_slow_reader_stops_only_its_own_sender(order):
    async with tunnel() as ends, asyncio.TaskGroup() as group:
        (sender, receiver), left = ends.open()[::order], 32 << 20
        loop = asyncio.get_running_loop()
        sending = group.create_task(loop.sock_sendall(sender, bytes(left)))
        assert not (await asyncio.wait([sending], timeout=0.5))[0]
        await check_passes(*ends.open()[::order])
        while left:
            left -= len(await receive(receiver))


@pytest.mark.parametrize("order", [1, -1])
async def test_reset_follows_the_data_and_spares_other_connections(order):
    async with tunnel() as ends:
        (first, second), other = ends.open()[::order], ends.open()
        first.send(b"bye")
        reset_on_close(first)
        first.close()
        assert await receive(second) == b"bye"
        with pytest.raises(ConnectionResetError):
            await receive(second)
        await check_passes(*other)


async def test_idle_tunnel_stays_and_silent_one_resets_connections(monkeypatch):
    monkeypatch.setattr(port_tunnel, "_PING_SECONDS", 0.02)
    monkeypatch.setattr(port_tunnel, "_SILENT_SECONDS", 1)
    async with tunnel() as ends:
        sockets = ends.open()
        await asyncio.sleep(1.5)
        await check_passes(*sockets)
        ends.link.pause_reading()
        for connection in sockets:
            with pytest.raises(ConnectionResetError):
                await receive(connection)


async def test_connection_over_the_limit_is_reset(monkeypatch):
    monkeypatch.setattr(port_tunnel, "MAX_CONNECTIONS", 1)
    async with tunnel() as ends:
        first, (client, _) = ends.open(), ends.open()
        with pytest.raises(ConnectionResetError):
            await receive(client)
        await check_passes(*first)

"""The gRPC client against a grpcio server; `tests/contract` tests it against etcd."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from manager.store.channel import client, connection, frames
from manager.store.channel.client import Channel
from manager.store.channel.connection import WINDOW, CallFailed


class Server:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.entered, self.released, self.left = (asyncio.Event() for _ in range(3))
        self.sent = 0

    async def start(self) -> None:
        methods: dict[str, Any] = {
            name: grpc.unary_unary_rpc_method_handler(getattr(self, name))
            for name in ("echo", "refuse", "wait")
        } | {"flood": grpc.stream_stream_rpc_method_handler(self.flood)}
        self.grpc = grpc.aio.server(
            handlers=[grpc.method_handlers_generic_handler("t", methods)]
        )
        self.grpc.add_insecure_port(f"unix:{self.path}")
        await self.grpc.start()

    async def echo(self, request: bytes, _: Any) -> bytes:
        return request

    async def refuse(self, request: bytes, context: Any) -> None:
        await context.abort(grpc.StatusCode.NOT_FOUND, request.decode())

    async def wait(self, request: bytes, _: Any) -> bytes:
        self.entered.set()
        try:
            await self.released.wait()
        finally:
            self.left.set()
        return request

    async def flood(self, requests: AsyncIterator[bytes], _: Any) -> AsyncIterator[bytes]:
        message = await anext(aiter(requests))
        for _ in range(40):
            yield message
            self.sent += len(message)


@pytest.fixture
async def channel(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Channel]:
    async with aclosing(Channel(tmp_path_factory.mktemp("grpc") / "socket")) as made:
        yield made


@pytest.fixture
async def server(channel: Channel) -> AsyncIterator[Server]:
    made = Server(channel.socket)
    await made.start()
    yield made
    await made.grpc.stop(None)


async def call(channel: Channel, method: str, request: bytes = b"x") -> bytes:
    return await channel.call(f"/t/{method}", request, (), 60)


async def failure(
    channel: Channel, method: str, request: bytes = b"x", seconds: float = 60
) -> CallFailed:
    with pytest.raises(CallFailed) as raised:
        await channel.call(f"/t/{method}", request, (), seconds)
    return raised.value


@pytest.mark.usefixtures("server")
async def test_calls_of_every_size_share_a_connection(channel: Channel) -> None:
    sizes = [0, 1, *range(16378, 16386), 65530, 65531, WINDOW, 3 * WINDOW, 3 * WINDOW]
    sent = [random.Random(size).randbytes(size) for size in sizes]
    async with asyncio.TaskGroup() as group:
        calls = [group.create_task(call(channel, "echo", message)) for message in sent]
    assert [task.result() for task in calls] == sent


@pytest.mark.usefixtures("server")
async def test_each_call_gets_its_own_status(channel: Channel) -> None:
    for text in ("100 % größer", "other", "other", "100 % größer"):
        error = await failure(channel, "refuse", text.encode())
        assert (error.code, str(error), error.was_sent) == (
            grpc.StatusCode.NOT_FOUND,
            text,
            True,
        )
        assert await call(channel, "echo") == b"x"
    too_large = await failure(channel, "echo", bytes(5 << 20))
    assert too_large.code is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert await call(channel, "echo") == b"x"


async def test_cancellation_reaches_the_server(channel: Channel, server: Server) -> None:
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(call(channel, "wait"))
        await server.entered.wait()
        waiting.cancel()
    await server.left.wait()
    with pytest.raises(CallFailed, match="no answer in time"):
        await channel.call("/t/wait", b"", (), 0.01)
    assert await call(channel, "echo") == b"x"


async def test_unread_stream_does_not_block_other_calls(
    channel: Channel, server: Server
) -> None:
    message = bytes(WINDOW // 4)
    with closing(await channel.open("/t/flood", message, ())) as stream:
        for _ in range(100):
            assert await call(channel, "echo") == b"x"
        assert server.sent <= 2 * WINDOW
        assert [await stream.receive() for _ in range(40)] == [message] * 40
        with pytest.raises(CallFailed, match="ended the call"):
            await stream.receive()


async def test_only_calls_that_may_have_reached_the_server_count_as_sent(
    channel: Channel, server: Server
) -> None:
    async with asyncio.TaskGroup() as group:
        under_way = group.create_task(failure(channel, "wait"))
        await server.entered.wait()
        await server.grpc.stop(None)
    assert under_way.result().was_sent
    await failure(channel, "echo")  # may still use the closed connection
    assert not (await failure(channel, "echo")).was_sent
    await server.start()
    assert await call(channel, "echo") == b"x"


async def test_running_calls_finish_during_graceful_server_stop(
    channel: Channel, server: Server
) -> None:
    async with asyncio.TaskGroup() as group:
        under_way = group.create_task(call(channel, "wait"))
        await server.entered.wait()
        group.create_task(server.grpc.stop(60))
        # grpcio may never respond to a call that arrives as it stops, so use a deadline.
        while (await failure(channel, "refuse", seconds=0.5)).was_sent:
            continue
        server.released.set()
    assert under_way.result() == b"x"


async def test_client_reconnects_when_stream_ids_run_out(
    channel: Channel, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(frames, "MAX_STREAM", 7)
    async with asyncio.TaskGroup() as group:
        under_way = group.create_task(call(channel, "wait"))
        for _ in range(10):
            assert await call(channel, "echo") == b"x"
        server.released.set()
    assert under_way.result() == b"x"


async def test_nothing_is_sent_before_the_server_handshake(
    channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "CONNECT_SECONDS", 0.05)
    with socket.create_server(str(channel.socket), family=socket.AF_UNIX):
        assert not (await failure(channel, "echo")).was_sent


async def test_streams_fail_when_the_server_stops_responding(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "CHECK_SECONDS", 0.01)
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.send(frames.frame(frames.SETTINGS, 0, 0))
        loop = asyncio.get_running_loop()
        _, made = await loop.create_unix_connection(connection.Connection, sock=ours)
        await made.settled.wait()
        with pytest.raises(CallFailed, match="connection ended"):
            await made.open(b"", b"", is_only=False).receive()
        assert theirs.recv(1000).endswith(frames.frame(frames.PING, 0, 0, bytes(8)))

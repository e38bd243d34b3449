"""Tests for forwarding container logs to real sockets that are not always available."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from agent.logs.forwarding.connection import Connection, Message
from agent.logs.forwarding.forwarder import POSITION_FILE, Forwarder
from agent.logs.reader import LogReader
from shoal.common.linux.inotify import Inotify
from shoal.model.logs.forwarding import Address
from tests.loopback import free_port
from tests.polling import until


class Log:
    """A log directory in conmon's format."""

    def __init__(self, directory: Path, reader: LogReader) -> None:
        self.directory = directory
        self._reader = reader
        self.removed = False
        self._count = 0

    def write(self, *texts: str) -> None:
        with (self.directory / "log").open("a") as file:
            for text in texts:
                self._count += 1
                file.write(f"2026-01-01T00:00:00.{self._count:09d}+00:00 stdout F {text}\n")

    def forwarder(self, address: Address) -> Forwarder:
        return Forwarder(
            self.directory,
            lambda piece: (Message(piece.text + b"\n"),),
            Connection(address, {}),
            lambda: self.removed,
            self._reader,
            random.Random(1),
        )


class Server:
    """A TCP server that records received lines."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.lines: list[str] = []
        self.came = asyncio.Event()

    @asynccontextmanager
    async def up(self) -> AsyncIterator[None]:
        writers: list[asyncio.StreamWriter] = []

        async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writers.append(writer)
            while line := await reader.readline():
                self.lines.append(line.decode().strip())
                self.came.set()

        with closing(await asyncio.start_server(take, "127.0.0.1", self.port)):
            yield
            for writer in writers:
                writer.close()
                await writer.wait_closed()

    async def until(self, *wanted: str) -> None:
        async with asyncio.timeout(20):
            while self.lines != list(wanted):
                self.came.clear()
                await self.came.wait()


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Log]:
    with LogReader(Inotify()) as reader:
        yield Log(tmp_path, reader)


@pytest.fixture
def server() -> Server:
    return Server(free_port())


async def test_lines_are_delivered_once_server_is_available(log: Log, server: Server) -> None:
    log.write("one", "", "two")
    ended = asyncio.Event()
    sending = log.forwarder(Address("tcp", host="127.0.0.1", port=server.port))
    async with asyncio.TaskGroup() as group:
        group.create_task(sending.run(ended))
        await asyncio.sleep(0.2)
        await until(lambda: sending.connection.failure is not None, seconds=20, pause=0.05)
        async with server.up():
            await server.until("one", "two")
            assert sending.connection.failure is None
            log.write("three")
            await server.until("one", "two", "three")
            log.write("last words")
            ended.set()
            await server.until("one", "two", "three", "last words")


async def test_restarted_forwarder_resumes_from_saved_position(
    log: Log, server: Server
) -> None:
    address = Address("tcp", host="127.0.0.1", port=server.port)
    async with server.up(), asyncio.TaskGroup() as group:
        log.write("one", "two")
        task = group.create_task(log.forwarder(address).run(asyncio.Event()))
        await server.until("one", "two")
        task.cancel()
        await asyncio.wait((task,))
        log.write("three")
        ended = asyncio.Event()
        ended.set()
        await log.forwarder(address).run(ended)
        await server.until("one", "two", "three")


async def test_forwarder_exits_when_container_is_removed(log: Log, server: Server) -> None:
    log.write("one")
    log.removed = True
    async with asyncio.timeout(10):
        sending = log.forwarder(Address("tcp", host="127.0.0.1", port=server.port))
        await sending.run(asyncio.Event())
    assert not (log.directory / POSITION_FILE).exists()


@pytest.mark.parametrize("kind", ["udp", "unixgram"])
async def test_long_lines_are_split_across_datagrams(log: Log, kind: str) -> None:
    path = str(log.directory / "socket")
    family = socket.AF_INET if kind == "udp" else socket.AF_UNIX
    with socket.socket(family, socket.SOCK_DGRAM) as there:
        there.bind(("127.0.0.1", 0) if kind == "udp" else path)
        there.settimeout(5)
        port = there.getsockname()[1] if kind == "udp" else 0
        there.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        log.write("one", "x" * 70_000, "after")
        ended = asyncio.Event()
        ended.set()
        await log.forwarder(Address(kind, host="127.0.0.1", port=port, path=path)).run(ended)
        came = [there.recv(1 << 20) for _ in range(7)]
        assert (came[0], came[-1]) == (b"one\n", b"after\n")
        assert b"".join(came[1:-1]).replace(b"\n", b"") == b"x" * 70_000


async def test_unacknowledged_message_fails_and_can_be_resent(server: Server) -> None:
    heard: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heard.append(await reader.readexactly(3))
        writer.write(b"ok" if len(heard) > 1 else b"")
        writer.close()

    connection = Connection(Address("tcp", host="127.0.0.1", port=server.port), {})
    with closing(await asyncio.start_server(answer, "127.0.0.1", server.port)):
        with pytest.raises(ConnectionError, match="not acknowledged"):
            await connection.send(Message(b"one", b"ok"))
        await connection.send(Message(b"one", b"ok"))
    assert heard == [b"one", b"one"]
    connection.close()


@pytest.mark.parametrize("kind", ["unix", "unixgram"])
async def test_sending_times_out_if_server_does_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("agent.logs.forwarding.connection.TIMEOUT_SECONDS", 0.2)
    path, is_stream = str(tmp_path / "s"), kind == "unix"
    with (
        socket.socket(
            socket.AF_UNIX, socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM
        ) as server,
        closing(Connection(Address(kind=kind, path=path), {})) as connection,
    ):
        server.bind(path)
        if is_stream:
            server.listen()
        await connection.send(Message(b"first"))

        async def fill_buffers() -> None:
            for _ in range(10_000):
                await connection.send(Message(bytes(1000)))

        with pytest.raises(TimeoutError):
            await fill_buffers()
        assert connection.failure is not None

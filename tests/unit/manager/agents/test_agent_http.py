"""Logs of services and tasks, and requests that managers forward to agents (here fake ones)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import web

from manager.agents import agent_http
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.frames import STDERR, STDOUT, SYSTEM_ERROR, frame
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.changes import Delete, Update
from shoal.model.errors import NotFound
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from tests.polling import until
from tests.unit.manager.api.manager_api import ME, WORKER, Client, Manager, manager_api
from tests.unit.manager.api.test_cluster import service_of, task_of

PLAIN = "c" * 64
"""A standalone container on the worker."""


class Agent:
    """A fake agent API with a few containers."""

    def __init__(self, containers: dict[str, list[tuple[int, str]]]) -> None:
        self.containers = containers
        self.asked: list[str] = []
        self.more = asyncio.Event()
        self.cut = False
        self.details = ""

    def router(self) -> Router:
        router = Router()
        router.add("GET", "/containers/{id}/json", self.inspect)
        router.add("GET", "/containers/{id}/logs", self.logs, stream=True)
        router.add("POST", "/containers/{id}/exec", self.make_exec)
        router.add("GET", "/exec/{id}/json", self.inspect_exec)
        router.add("POST", "/exec/{id}/start", self.start_exec, stream=True)
        router.add("GET", "/containers/{id}/headers", self.headers)
        router.add("PUT", "/containers/{id}/archive", self.reject_upload)
        return router

    def _known(self, call: Call) -> str:
        identity = call.parts["id"]
        if identity not in self.containers:
            raise NotFound(f"No such container: {identity}")
        return identity

    async def inspect(self, call: Call) -> web.StreamResponse:
        return call.json({"Id": self._known(call)})

    async def headers(self, call: Call) -> web.StreamResponse:
        return call.json(dict(call.request.headers))

    async def reject_upload(self, call: Call) -> web.StreamResponse:
        raise NotFound(f"no such directory: {call.text('path')}")

    async def logs(self, call: Call) -> web.StreamResponse:
        self.asked.append(str(call.request.rel_url.query_string))
        lines = self.containers[self._known(call)]
        stream = await call.stream("application/vnd.docker.multiplexed-stream")
        told = 0
        while True:
            for where, line in lines[told:]:
                stamp, _, text = line.partition(" ")
                said = (stamp,) * call.flag("timestamps")
                said += (self.details,) * call.flag("details")
                await stream.write(frame(where, " ".join((*said, text)).encode()))
            told = len(lines)
            if self.cut:
                self.cut = False
                assert call.request.transport is not None
                call.request.transport.abort()
                return stream.response
            if not call.flag("follow"):
                return stream.response
            await self.more.wait()
            self.more.clear()

    async def make_exec(self, call: Call) -> web.StreamResponse:
        return call.json({"Id": "e1", "Got": (await call.raw_body()).decode()}, 201)

    async def inspect_exec(self, call: Call) -> web.StreamResponse:
        if call.parts["id"] != "e1":
            raise NotFound("No such exec instance")
        return call.json({"ID": "e1"})

    async def start_exec(self, call: Call) -> web.StreamResponse:
        await call.raw_body()
        connection = call.hijack(terminal=True)
        heard = b""
        while piece := await connection.read():
            heard += piece
        await connection.write(b"heard " + heard)
        connection.write_eof()
        return connection.close()


@asynccontextmanager
async def with_agents(
    directory: Path, **agents: Agent
) -> AsyncIterator[tuple[Manager, Client]]:
    nodes = {"m1": ME, "w1": WORKER}
    async with AsyncExitStack() as stack:
        manager, client = await stack.enter_async_context(manager_api(directory))
        for name, agent in agents.items():
            server = await stack.enter_async_context(EngineServer(agent.router()))
            await server.serve_unix(directory / f"{name}.sock")
            manager.agents.sockets[nodes[name]] = directory / f"{name}.sock"
        yield manager, client


async def place(manager: Manager, *nodes: NodeID) -> None:
    web_service = service_of()
    await manager.create(web_service)
    await manager.create(*(task_of(web_service, i + 1, node) for i, node in enumerate(nodes)))


async def read_lines(client: Client, path: str, count: int | None) -> list[tuple[int, str]]:
    """Read `count` lines, or all if there are fewer."""
    splitter, found = LineSplitter(terminal=False), []
    async with client.session.get(f"http://docker{path}") as answer:
        assert answer.status == 200, await answer.text()
        assert answer.headers["Content-Type"] == "application/vnd.docker.multiplexed-stream"
        async for data in answer.content.iter_any():
            found += [(stream, line.decode()) for stream, line in splitter.feed(data)]
            if count is not None and len(found) >= count:
                break
    return found


def at(second: int) -> str:
    return f"2026-11-24T10:00:{second:02}.000000000Z"


async def test_service_logs_merge_all_tasks_with_details(tmp_path: Path) -> None:
    m1 = Agent({"1" * 64: [(STDOUT, f"{at(1)} one\n"), (STDERR, f"{at(3)} three\n")]})
    w1 = Agent({"2" * 64: [(STDOUT, f"{at(2)} two\n")]})
    async with with_agents(tmp_path, m1=m1, w1=w1) as (manager, client):
        await place(manager, ME, WORKER)
        path = "/services/web/logs?stdout=1&stderr=1&tail=5"
        plain = await read_lines(client, path, None)
        assert sorted(plain) == [(STDOUT, "one\n"), (STDOUT, "two\n"), (STDERR, "three\n")]
        assert "tail=5" in m1.asked[0]
        w1.details = "env=test,zone=a"
        full = await read_lines(client, f"{path}&details=1&timestamps=1", None)
        service = service_of()
        task = task_of(service, 2, WORKER)
        details = (
            f"com.docker.swarm.node.id={WORKER},com.docker.swarm.service.id={service.id},"
            f"com.docker.swarm.task.id={task.id},env=test,zone=a"
        )
        assert (STDOUT, f"{at(2)} {details} two\n") in full
        only = await read_lines(client, f"/tasks/{task.id}/logs?stdout=1", None)
        assert only == [(STDOUT, "two\n")]


async def test_unreachable_node_is_reported_at_end_of_logs(tmp_path: Path) -> None:
    m1 = Agent({"1" * 64: [(STDOUT, f"{at(1)} one\n")]})
    async with with_agents(tmp_path, m1=m1) as (manager, client):
        await place(manager, ME, WORKER)
        found = await read_lines(client, "/services/web/logs?stdout=1", None)
        assert found[0] == (STDOUT, "one\n")
        assert found[1][0] == SYSTEM_ERROR
        assert "incomplete log stream" in found[1][1]
        assert WORKER in found[1][1]
        assert (await client.ask("GET", "/services/web/logs"))[0] == 400
        assert (await client.ask("GET", "/services/nope/logs?stdout=1"))[0] == 404


async def test_follow_adds_new_tasks_and_resumes_after_disconnect(tmp_path: Path) -> None:
    lines = [(STDOUT, f"{at(1)} one\n")]
    m1, w1 = Agent({"1" * 64: lines}), Agent({"2" * 64: [(STDOUT, f"{at(5)} new\n")]})
    async with asyncio.timeout(10), with_agents(tmp_path, m1=m1, w1=w1) as (manager, client):
        await place(manager, ME)
        async with asyncio.TaskGroup() as group:
            path = "/services/web/logs?stdout=1&follow=1"
            reading = group.create_task(read_lines(client, path, 4))
            await until(lambda: len(m1.asked) == 1, seconds=None)
            await manager.create(task_of(service_of(), 2, WORKER))
            await until(lambda: len(w1.asked) == 1, seconds=None)
            m1.cut = True
            m1.more.set()
            await until(lambda: not m1.cut, seconds=None)
            lines.append((STDOUT, f"{at(1)} two\n"))  # lines can share a timestamp
            await until(lambda: len(m1.asked) == 2, seconds=None)
            lines.append((STDOUT, f"{at(3)} three\n"))
            m1.more.set()
        found = [line for _, line in reading.result()]
        assert sorted(found) == ["new\n", "one\n", "three\n", "two\n"]
        assert "since=2026" in m1.asked[1]


async def test_follow_ends_when_service_is_removed(tmp_path: Path) -> None:
    m1 = Agent({"1" * 64: [(STDOUT, f"{at(1)} one\n")]})
    async with asyncio.timeout(10), with_agents(tmp_path, m1=m1) as (manager, client):
        service = service_of()
        await manager.create(service)
        task = task_of(service, 1, ME, TaskState.COMPLETE)
        await manager.create(task)
        async with asyncio.TaskGroup() as group:
            path = "/services/web/logs?stdout=1&follow=1"
            reading = group.create_task(read_lines(client, path, None))
            await until(lambda: len(m1.asked) == 1, seconds=None)
            await manager.write(Delete(manager.memory.service(service.id)))  # type: ignore[arg-type]
            m1.containers["1" * 64] = []
            m1.cut = True
            m1.more.set()
            found = manager.memory.task(task.id)
            assert found is not None
            await manager.write(Update(msgspec.structs.replace(found, slot=2)))
        assert reading.result()[0] == (STDOUT, "one\n")


async def test_container_requests_are_forwarded_to_their_node(tmp_path: Path) -> None:
    m1, w1 = Agent({"1" * 64: []}), Agent({"2" * 64: [], PLAIN: []})
    async with with_agents(tmp_path, m1=m1, w1=w1) as (manager, client):
        await place(manager, ME, WORKER)
        for text, identity in (("2" * 64, "2" * 64), (PLAIN, PLAIN)):
            assert await client.get(f"/v1.44/containers/{text}/json") == {"Id": identity}
        status, answer = await client.ask("GET", "/containers/none/json")
        assert (status, answer["message"]) == (
            404,
            "No such container: none (no response from m2)",
        )
        for hostile in ("%ff%fe", "x%0d%0aX-Y:%20z", "a%20b", "%00"):
            status, answer = await client.ask("GET", f"/containers/{hostile}/json")
            assert status == 404
            assert answer["message"].startswith("No such container: ")
        hop = {"X-Shoal-Hop": "manager"}
        assert (await client.ask("GET", f"/containers/{PLAIN}/json", headers=hop))[0] == 404
        status, answer = await client.ask("POST", f"/containers/{PLAIN}/exec", {"Cmd": ["x"]})
        assert (status, answer) == (201, {"Id": "e1", "Got": '{"Cmd":["x"]}'})
        assert (await client.ask("GET", "/exec/nope/json"))[0] == 404


async def test_container_search_awaits_slow_node_and_names_unreachable_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("manager.api.engine.containers.SEARCH_SECONDS", 0)
    async with with_agents(tmp_path, w1=Agent({PLAIN: []})) as (manager, client):
        assert await client.get(f"/containers/{PLAIN}/json") == {"Id": PLAIN}
        manager.agents.sockets.clear()
        status, answer = await client.ask("GET", "/containers/db/json")
    assert (status, answer["message"]) == (
        404,
        "No such container: db (no response from m2, w1)",
    )


async def test_connection_is_kept_alive_after_forwarded_response(tmp_path: Path) -> None:
    w1 = Agent({PLAIN: []})
    async with asyncio.timeout(10), with_agents(tmp_path, w1=w1):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "manager.sock")
        for _ in range(3):
            writer.write(f"GET /containers/{PLAIN}/json HTTP/1.1\r\nHost: d\r\n\r\n".encode())
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 OK")
            assert await reader.readline() == f'{{"Id":"{PLAIN}"}}\n'.encode()
        writer.close()


async def test_hijacked_connection_is_proxied_in_both_directions(tmp_path: Path) -> None:
    w1 = Agent({PLAIN: []})
    async with asyncio.timeout(10), with_agents(tmp_path, w1=w1) as (_, _client):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "manager.sock")
        writer.write(
            b"POST /v1.50/exec/e1/start HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\n"
            b"Upgrade: tcp\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
        )
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 101 UPGRADED")
        writer.write(b"hello ")
        writer.write(b"there")
        writer.write_eof()
        assert await reader.read() == b"heard hello there"
        writer.close()


async def test_agent_request_has_given_headers_and_hop_header(tmp_path: Path) -> None:
    async with with_agents(tmp_path, w1=Agent({})) as (manager, _):
        target, auth = "/containers/c/headers", {"X-Registry-Auth": "e30="}
        _status, body = await agent_http.get(manager.agents, WORKER, target, auth)
    assert msgspec.json.decode(body).items() >= {**auth, "X-Shoal-Hop": "manager"}.items()


async def test_header_that_is_not_latin_1_is_forwarded(tmp_path: Path) -> None:
    async with with_agents(tmp_path, w1=Agent({PLAIN: []})) as (_, client):
        path, headers = f"/containers/{PLAIN}/headers", {"User-Agent": "客户"}
        status, received = await client.ask("GET", path, headers=headers)
    assert (status, received["User-Agent"]) == (200, "客户")


async def test_error_is_forwarded_before_the_upload_ends(tmp_path: Path) -> None:
    """https://github.com/docker/docker-py/issues/1808."""
    async with asyncio.timeout(10), with_agents(tmp_path, w1=Agent({PLAIN: []})):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "manager.sock")
        writer.write(
            f"PUT /containers/{PLAIN}/archive?path=/x HTTP/1.1\r\nHost: d\r\n"
            "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n".encode()
        )
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 404 ")
        assert b"no such directory: /x" in await reader.readline()
        writer.write(b"0\r\n\r\n")
        writer.close()


def test_complete_frames_pass_through_unchanged() -> None:
    sent = frame(STDOUT, b"one\n") + frame(STDERR, b"") + frame(STDERR, b"three\n")
    for cut in range(len(sent) + 1):
        splitter = LineSplitter(terminal=False)
        first = splitter.complete_lines(sent[:cut])
        assert first + splitter.complete_lines(sent[cut:]) == sent
        assert len(first) in (0, 12, 20, 34)
    splitter = LineSplitter(terminal=True)
    assert (splitter.complete_lines(b"a\nb"), splitter.complete_lines(b"\n")) == (
        b"a\n",
        b"b\n",
    )


def test_terminal_output_is_split_at_line_ends() -> None:
    splitter = LineSplitter(terminal=True)
    found: list[Any] = [*splitter.feed(b"a b\r\nc"), *splitter.feed(b" d\ne")]
    assert found == [(STDOUT, b"a b\r\n"), (STDOUT, b"c d\n")]
    assert list(splitter.last_line()) == [(STDOUT, b"e")]

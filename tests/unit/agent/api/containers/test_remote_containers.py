"""Requests for containers on other nodes, forwarded through a fake local manager."""

import asyncio
import io
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from aiohttp import ClientSession, UnixConnector, web

from agent.api.cluster import ClusterGateway
from agent.api.containers.remote_containers import ContainerRouter
from agent.api.networks.connect import NetworkConnectHandlers
from agent.cluster.join_and_leave import JoinRequest
from agent.engine.engine import Engine
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.model.assignment import AssignedNetwork, Assignments, MeshPart, Subnet
from shoal.model.errors import NotFound
from shoal.model.ids import NetworkID
from shoal.model.spec.cluster import RemoteManager


class Node:
    """A fake membership: a manager node or a worker."""

    def __init__(self, *, manager: bool) -> None:
        self.is_manager = manager
        self.reached: Sequence[str] = ()

    async def init(self, body: bytes) -> tuple[int, bytes]:
        raise NotImplementedError

    async def join(self, request: JoinRequest) -> None:
        raise NotImplementedError

    async def leave(self, *, force: bool) -> None:
        raise NotImplementedError

    @property
    def agent(self) -> None:
        return None

    async def set_managers(self, managers: Sequence[RemoteManager], incarnation: int) -> None:
        raise NotImplementedError

    @property
    def config(self) -> HostConfig:
        return HostConfig(state="/nonexistent")

    @property
    def mesh_error(self) -> str:
        return ""

    def swarm_section(self) -> dict[str, Any]:
        return {"ControlAvailable": self.is_manager, "NodeID": "n", "LocalNodeState": "active"}

    def last_assignments(self) -> Assignments:
        lan = AssignedNetwork(
            id=NetworkID("lan"),
            name="lan",
            driver="macvlan",
            subnets=(Subnet(subnet="192.168.1.0/24"),),
        )
        return Assignments(mesh=MeshPart(subnet="10.129.4.0/22"), networks={lan.id: lan})

    def routes(self) -> Sequence[str]:
        return self.reached


def find(text: str) -> object:
    if text != "here":
        raise NotFound(f"No such container: {text}")
    return text


async def answer_here(call: Call) -> web.StreamResponse:
    return call.json({"here": call.parts["id"]})


async def count(call: Call) -> web.StreamResponse:
    size = 0
    async for chunk in call.request.content.iter_chunked(1 << 16):
        size += len(chunk)
    return call.json({"elsewhere": call.parts["id"], "bytes": size})


async def join(call: Call) -> web.StreamResponse:
    return call.json({"elsewhere": call.parts["id"], "said": await call.json_body() != b""})


async def echo(call: Call) -> web.StreamResponse:
    if call.parts["id"] == "none":
        raise NotFound("No such exec instance: none")
    connection = call.hijack(terminal=True)
    while data := await connection.read():
        await connection.write(data.upper())
    await connection.write(b" end")
    return connection.close()


@asynccontextmanager
async def serving(directory: Path, *, manager: bool) -> AsyncIterator[Path]:
    """This host's socket, and its manager's behind it."""
    beyond = Router()
    beyond.add("PUT", "/containers/{id}/archive", count)
    beyond.add("GET", "/containers/{id}/json", count)
    beyond.add("POST", "/exec/{id}/start", echo, stream=True)
    beyond.add("POST", "/networks/{id}/connect", join)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(EngineServer(beyond))
        await server.serve_unix(directory / "manager.sock")
        gateway = ClusterGateway(
            directory / "manager.sock", Node(manager=manager), Node(manager=manager)
        )
        router = ContainerRouter(find, find, gateway)
        router.add("GET", "/containers/{id}/json", answer_here)
        router.add("PUT", "/containers/{id}/archive", answer_here)
        router.add("POST", "/exec/{id}/start", answer_here, stream=True)
        router.bind_all(
            NetworkConnectHandlers(cast("Engine", SimpleNamespace(find=find)), gateway)
        )
        agent = await stack.enter_async_context(EngineServer(router))
        await agent.serve_unix(directory / "agent.sock")
        yield directory / "agent.sock"


async def ask(
    socket: Path, method: str, path: str, headers: Mapping[str, str] | None = None, **said: Any
) -> tuple[int, Any]:
    async with (
        ClientSession(connector=UnixConnector(str(socket))) as client,
        client.request(method, f"http://docker{path}", headers=headers, **said) as answer,
    ):
        return answer.status, await answer.json()


async def test_local_container_is_served_and_remote_one_is_forwarded(tmp_path: Path) -> None:
    async with serving(tmp_path, manager=True) as socket:
        assert await ask(socket, "GET", "/v1.50/containers/here/json") == (
            200,
            {"here": "here"},
        )
        far = (200, {"elsewhere": "far", "bytes": 0})
        assert await ask(socket, "GET", "/v1.50/containers/far/json") == far


async def test_network_connect_is_forwarded_for_remote_container(tmp_path: Path) -> None:
    async with serving(tmp_path, manager=True) as socket:
        path, said = "/networks/red/connect", {"Container": "far"}
        far = (200, {"elsewhere": "red", "said": True})
        assert await ask(socket, "POST", path, json=said) == far
        hop = {"X-Shoal-Hop": "manager"}
        status, answer = await ask(socket, "POST", path, hop, json=said)
        assert (status, answer["message"]) == (404, "No such container: far")


@pytest.mark.parametrize("manager", [True, False])
async def test_workers_and_second_hops_do_not_forward(tmp_path: Path, manager: bool) -> None:
    hop = {"X-Shoal-Hop": "manager"} if manager else {}
    async with serving(tmp_path, manager=manager) as socket:
        status, answer = await ask(socket, "GET", "/containers/far/json", hop)
        assert (status, answer["message"]) == (404, "No such container: far")


async def test_large_bodies_are_streamed(tmp_path: Path) -> None:
    async with serving(tmp_path, manager=True) as socket:
        size = 9 << 20
        status, answer = await ask(
            socket, "PUT", "/containers/far/archive?path=/", data=io.BytesIO(b"x" * size)
        )
        assert (status, answer["bytes"]) == (200, size)


@pytest.mark.parametrize("hop", [False, True])
async def test_hijacked_connections_keep_half_close(tmp_path: Path, hop: bool) -> None:
    async with asyncio.timeout(10), serving(tmp_path, manager=True) as agent:
        socket = tmp_path / "manager.sock" if hop else agent
        reader, writer = await asyncio.open_unix_connection(socket)
        extra = b"X-Shoal-Hop: manager\r\n" if hop else b""
        writer.write(
            b"POST /v1.50/exec/far/start HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\n"
            b"Upgrade: tcp\r\nContent-Length: 0\r\n" + extra + b"\r\n"
        )
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 UPGRADED")
        if hop:
            writer.write(b"\0\0\0\5hello\0\0\0\0")
        else:
            writer.write(b"hello")
            writer.write_eof()
        assert await reader.read() == b"HELLO end"
        writer.close()


async def test_rejected_hijack_closes_the_connection(tmp_path: Path) -> None:
    async with asyncio.timeout(10), serving(tmp_path, manager=True) as socket:
        reader, writer = await asyncio.open_unix_connection(socket)
        writer.write(
            b"POST /v1.50/exec/none/start HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\n"
            b"Upgrade: tcp\r\nContent-Length: 0\r\n\r\n"
        )
        whole = await reader.read()
        assert whole.startswith(b"HTTP/1.1 404")
        assert b"No such exec instance" in whole
        writer.close()

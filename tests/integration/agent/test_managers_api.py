"""The agent's API for managers when the host moves to another cluster."""

import asyncio
import errno
import socket
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import aiohttp
import pytest

from agent.api.listeners.managers_api import ManagersApi
from agent.loops import Loop, LoopRunner
from shoal.common.aio.concurrent import alongside
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.tls import client_context
from shoal.model.assignment import ManagerAddress
from shoal.model.ids import NodeID
from tests.integration.agent.cluster import Lab
from tests.loopback import free_port
from tests.polling import until

pytestmark = pytest.mark.timeout(30)


class Membership:
    """A host that is in one cluster, then in none, then in another."""

    def __init__(self, config: HostConfig) -> None:
        self.config = config
        self.agent: Any = None
        self.identity: CurrentIdentity | None = None
        self._moved = asyncio.Condition()

    async def move(self, lab: Lab | None, manager: str = "") -> None:
        managers = (ManagerAddress(node_id=NodeID(manager), address=""),)
        self.identity = None
        if lab is not None:
            self.agent = SimpleNamespace(state=lambda: SimpleNamespace(managers=managers))
            self.identity = CurrentIdentity(lab.identity(NodeID("host"), Role.WORKER))
        async with self._moved:
            self._moved.notify_all()

    async def wait_for_identity(self) -> CurrentIdentity:
        async with self._moved:
            await self._moved.wait_for(lambda: self.identity is not None)
        assert self.identity is not None
        return self.identity

    async def wait_until_left(self, current: CurrentIdentity) -> None:
        async with self._moved:
            await self._moved.wait_for(lambda: self.identity is not current)


@pytest.fixture
async def server() -> AsyncIterator[EngineServer]:
    async def ping(call: Call) -> Any:
        return call.json("OK")

    router = Router()
    router.add("GET", "/_ping", ping)
    async with EngineServer(router) as made:
        yield made


async def ask(port: int, lab: Lab, manager: NodeID) -> int:
    context = client_context(lab.identity(manager, Role.MANAGER))
    async with (
        aiohttp.ClientSession() as client,
        client.get(
            f"https://127.0.0.1:{port}/_ping", ssl=context, server_hostname="host"
        ) as answer,
    ):
        return answer.status


async def first_status(port: int, lab: Lab, manager: NodeID) -> int:
    async def status() -> int | None:
        try:
            return await ask(port, lab, manager)
        except aiohttp.ClientConnectorCertificateError:
            raise
        except aiohttp.ClientConnectorError, aiohttp.ServerDisconnectedError:
            return None

    return await until(status, seconds=10)


async def until_closed(port: int, lab: Lab, manager: NodeID) -> None:
    async def is_closed() -> bool:
        try:
            assert await ask(port, lab, manager) in (200, 403)
        except aiohttp.ClientConnectorError, aiohttp.ServerDisconnectedError:
            return True
        return False

    await until(is_closed, seconds=10, pause=0.001)


async def test_api_serves_the_certificate_of_the_current_cluster(server: EngineServer) -> None:
    first, second, manager = Lab(), Lab(), NodeID("manager")
    port = free_port()
    config = HostConfig(address="127.0.0.1", agent_port=port)
    membership = Membership(config)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(ManagersApi(membership, server).run())
        await membership.move(first, manager)
        assert await first_status(port, first, manager) == 200
        await membership.move(None)
        await until_closed(port, first, manager)
        await membership.move(second, manager)
        assert await first_status(port, second, manager) == 200
        with pytest.raises((aiohttp.ClientConnectorError, ssl.SSLError, aiohttp.ClientOSError)):
            await ask(port, first, manager)
        running.cancel()


async def test_taken_port_is_used_once_it_is_free(server: EngineServer, tmp_path: Path) -> None:
    lab, manager, port = Lab(), NodeID("manager"), free_port()
    membership = Membership(HostConfig(address="127.0.0.1", agent_port=port))
    await membership.move(lab, manager)
    run = AsyncMock(side_effect=ManagersApi(membership, server).run)
    with socket.create_server(("127.0.0.1", port)) as other_program:
        async with alongside(LoopRunner(tmp_path).run(Loop("API for managers", run))):
            await until(lambda: run.await_count > 2)
            other_program.close()
            assert await first_status(port, lab, manager) == 200


async def test_api_listens_after_a_lack_of_descriptors(server: EngineServer, tmp_path) -> None:
    """Without a descriptor, asyncio makes a server that has no socket, and raises nothing."""
    lab, manager, port = Lab(), NodeID("manager"), free_port()
    membership = Membership(HostConfig(address="127.0.0.1", agent_port=port))
    await membership.move(lab, manager)
    loop = Loop("API for managers", ManagersApi(membership, server).run)
    async with alongside(LoopRunner(tmp_path).run(loop)):
        with patch("socket.socket", side_effect=OSError(errno.EMFILE, "too many")) as opened:
            await until(lambda: opened.called)
        assert await first_status(port, lab, manager) == 200

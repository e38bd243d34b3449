import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import ClientSession, UnixConnector

from manager.api.gateway.listener import listen_when_wanted
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from tests.integration.access.port import Port, SteppedClock
from tests.loopback import free_port
from tests.unit.manager.api.manager_api import Client, running_manager


@pytest.fixture
def clock(monkeypatch) -> SteppedClock:
    made = SteppedClock()
    monkeypatch.setattr(
        "manager.api.gateway.login.monotonic", lambda: made.ahead.total_seconds()
    )
    return made


@pytest.fixture
async def port(
    tmp_path_factory: pytest.TempPathFactory, clock: SteppedClock
) -> AsyncIterator[Port]:
    run = tmp_path_factory.mktemp("run")
    config, socket = HostConfig(run=str(run), listen_address="127.0.0.1"), run / "docker.sock"
    async with (
        running_manager(clock=clock) as manager,
        EngineServer(manager.router(), identify=forwarded_caller) as server,
        ClientSession(connector=UnixConnector(str(socket))) as root,
        asyncio.TaskGroup() as group,
    ):
        await server.serve_unix(socket)
        listening = group.create_task(listen_when_wanted(manager.backend, config))
        async with ClientSession() as http:
            port = Port(manager, Client(root), http, free_port(), run)
            await port.invite()
            yield port
        listening.cancel()

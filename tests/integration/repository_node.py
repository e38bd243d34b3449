"""A node for tests of repositories: the agent's real tunnel handler on a unix socket."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from agent.backups.files.tunnels import RepositoryTunnels
from manager.agents.connector import AgentConnection
from manager.backup.storage.repository import Repository
from shoal.common.aio.concurrent import first_error
from shoal.common.backup.restic import Restic
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.ids import NodeID


class Node:
    """Implements `AgentConnector`."""

    def __init__(self, socket: Path, tunnels: RepositoryTunnels) -> None:
        self._socket = socket
        self.tunnels = tunnels

    async def connect(self, node: NodeID) -> AgentConnection:
        return AgentConnection(*await asyncio.open_unix_connection(self._socket))

    @asynccontextmanager
    async def restic(self, repository: Repository, *, write: bool) -> AsyncIterator[Restic]:
        async with (
            repository.grant(self, NodeID("node"), write=write) as access,
            self.tunnels.restic(access) as restic,
        ):
            yield restic


@asynccontextmanager
async def running_node(state: Path) -> AsyncIterator[Node]:
    router, tunnels = Router(), RepositoryTunnels(state)
    router.bind_all(tunnels)
    with TemporaryDirectory(dir="/tmp") as directory, first_error():
        async with EngineServer(router) as server:
            await server.serve_unix(socket := Path(directory, "agent"))
            yield Node(socket, tunnels)

"""Connects restic on this node to the repository that a manager serves for one job.

restic connects to a loopback port. The manager keeps one request waiting at this agent, which
then carries that connection. So a node needs no address or credentials of the storage.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from aiohttp import web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client import Streams
from shoal.common.engine_http.reverse_proxy import PlainUpstream, copy_both_ways
from shoal.common.engine_http.router import handles
from shoal.common.linux.process_memory import bulk_transfer
from shoal.model.api.repositories import RepositoryAccess
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import InvalidArgument

if TYPE_CHECKING:
    from shoal.common.backup.restic import Restic

_MAX_WAITING = 32


class RepositoryTunnels:
    """Pairs restic's connections with a manager's requests. `state`: the state directory."""

    def __init__(self, state: str | Path) -> None:
        self._state = state
        # The job and the manager's first request may arrive in either order.
        self._waiting = WeakValueDictionary[str, asyncio.Queue[Streams]]()

    @asynccontextmanager
    async def restic(self, access: RepositoryAccess) -> AsyncIterator[Restic]:
        """Yield restic for the repository that a manager has granted."""
        from shoal.common.backup.restic import Restic, loopback_url

        waiting = self._queue(access.tunnel)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if waiting.full():
                writer.close()
            else:
                waiting.put_nowait((reader, writer))

        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        try:
            url = loopback_url(server.sockets[0].getsockname()[1], access.token)
            with bulk_transfer():
                yield Restic(url, access.key, Path(self._state), read_only=access.read_only)
        finally:
            server.close()
            while not waiting.empty():
                waiting.get_nowait()[1].close()

    @handles(shoal_routes.REPOSITORY_TUNNEL)
    async def carry(self, call: Call) -> web.StreamResponse:
        if not call.wants_upgrade:
            raise InvalidArgument(f"{call.path} requires the header 'Upgrade: tcp'")
        reader, writer = await self._queue(call.parts["id"]).get()
        with closing(writer):
            manager = call.upgrade("tcp")
            await copy_both_ways(manager, PlainUpstream(reader, writer), upgraded=False)
            return manager.close()

    def _queue(self, tunnel: str) -> asyncio.Queue[Streams]:
        return self._waiting.setdefault(tunnel, asyncio.Queue(_MAX_WAITING))

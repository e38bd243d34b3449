"""Carries the connections of restic on a node to this manager's REST server.

The agent's side is `agent.backups.files.tunnels`.
"""

import asyncio
from contextlib import closing
from http import HTTPStatus

from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.reverse_proxy import LengthPrefixedUpstream, copy_both_ways
from shoal.model.api.routes.shoal_routes import REPOSITORY_TUNNEL
from shoal.model.errors import FailedPrecondition, Unavailable

_MAX_CONNECTIONS = 16
_ATTEMPTS = 4
_RETRY_SECONDS = 1.0
_CHUNK_BYTES = 256 << 10
_UPGRADE = (("Connection", "Upgrade"), ("Upgrade", "tcp"))


class Tunnel:
    """Keeps one request waiting at an agent, and connects each answered one to a local port."""

    def __init__(self, agent: Client, tunnel_id: str, port: int) -> None:
        self._agent = agent
        self._request = Request("POST", REPOSITORY_TUNNEL.path(id=tunnel_id), _UPGRADE)
        self._port = port
        self._free = asyncio.Semaphore(_MAX_CONNECTIONS)
        self._failures = 0

    async def run(self) -> None:
        """Run until cancelled; fail if the agent cannot be reached several times in a row."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._free.acquire()
                is_taken = asyncio.Event()
                group.create_task(self._offer(is_taken), name="repository connection")
                await is_taken.wait()

    async def _offer(self, is_taken: asyncio.Event) -> None:
        try:
            await self._carry(is_taken)
        except Unavailable:
            self._failures += 1
            if self._failures >= _ATTEMPTS:
                raise
            await asyncio.sleep(_RETRY_SECONDS)
        finally:
            is_taken.set()
            self._free.release()

    async def _carry(self, is_taken: asyncio.Event) -> None:
        async with self._agent.send(self._request) as response:
            if response.status == HTTPStatus.NOT_FOUND:
                raise FailedPrecondition(
                    "the volume's node cannot take or restore backups: upgrade Shoal there"
                )
            if response.hijacked is None:
                raise await response.error()
            self._failures = 0
            is_taken.set()
            server = _Server(*await asyncio.open_connection("127.0.0.1", self._port))
            with closing(server.writer):
                node = LengthPrefixedUpstream(*response.hijacked)
                await copy_both_ways(server, node, upgraded=False)


class _Server:
    """A connection to the REST server; implements `Downstream`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    async def read(self) -> bytes:
        return await self._reader.read(_CHUNK_BYTES)

    async def write(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

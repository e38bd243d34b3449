"""Queries a node's agent for its logs or charts."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, suppress
from http import HTTPStatus

import msgspec

from manager.agents import agent_http
from manager.api.backend import Backend
from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.client_request import Request, build_target
from shoal.model.api.routes.docker_routes import PING
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from shoal.model.states import NodeState

ANSWER_SECONDS = 30.0
SILENT_SECONDS, PING_SECONDS = 3.0, 5.0
"""How long a node may be silent before it gets a ping, and how long its answer may take."""


class HostQuery:
    """Sends one log or chart query to many nodes."""

    def __init__(self, backend: Backend, path: str) -> None:
        self._backend = backend
        self._path = path
        self._turn = asyncio.Lock()

    async def answers[T](
        self, node: NodeID, query: msgspec.Struct, kind: type[T]
    ) -> AsyncGenerator[T]:
        """Yield the lines of a node's response; close the generator after use.

        Raises:
            ClusterError: the node rejects the query or does not respond.
        """
        known = self._backend.operations.memory.node(node)
        if known is None or known.state is NodeState.DOWN:
            raise Unavailable("the node is down")
        await self._wait_for_turn()
        target = build_target(self._path, query={"query": msgspec.json.encode(query)})
        client = agent_http.agent_client(self._backend.agents, node)
        try:
            async with AsyncExitStack() as stack:
                async with asyncio.timeout(ANSWER_SECONDS):
                    sending = client.send(Request("GET", target))
                    response = await stack.enter_async_context(sending)
                if response.status != HTTPStatus.OK:
                    raise await response.error()
                async for line in response.lines():
                    await self._wait_for_turn()
                    yield msgspec.json.decode(line, type=kind)
        except TimeoutError as error:
            raise Unavailable(f"no response within {ANSWER_SECONDS:.0f} seconds") from error
        except msgspec.DecodeError as error:
            raise Unavailable(f"its response cannot be parsed: {error}") from error

    async def fail_when_frozen(self, node: NodeID) -> None:
        """Ping a node for which a client waits, to tell a long search from a frozen node."""
        while True:
            await asyncio.sleep(SILENT_SECONDS)
            try:
                async with awake_timeout(PING_SECONDS):
                    with suppress(ClusterError):  # a broken link fails the query itself
                        await agent_http.get(self._backend.agents, node, PING.path())
            except TimeoutError as error:
                raise Unavailable("the node does not respond") from error

    async def _wait_for_turn(self) -> None:
        """Handle one node per event loop iteration, so a burst cannot block the loop."""
        async with self._turn:
            await asyncio.sleep(0)

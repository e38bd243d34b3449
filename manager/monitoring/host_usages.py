"""Polls agents for their hosts' resource usage, and tracks which do not respond.

While a dashboard is open, each node gets one persistent connection: a TLS handshake every few
seconds would cost more than everything else.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack

import msgspec

from manager.agents.agent_http import agent_client
from manager.agents.connector import AgentConnector
from manager.state.serving import is_down
from manager.state.view import View
from shoal.common.aio.stalls import awake_time, awake_timeout
from shoal.common.engine_http.client_request import Request
from shoal.model.api.host_usage import USAGE_SECONDS, HostUsage
from shoal.model.api.routes.shoal_routes import HOST_USAGE
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.objects import NodeSession

_LONG_SILENCE_SECONDS = 15.0


class HostUsages:
    """The latest usage report of each node.

    `long_silent` holds nodes that have not responded for longer than an agent restart takes.
    """

    def __init__(self, view: View, agents: AgentConnector) -> None:
        self._view = view
        self._agents = agents
        self.usages: dict[NodeID, HostUsage] = {}
        self.silent: set[NodeID] = set()
        self.long_silent: set[NodeID] = set()
        self._silent_since: dict[NodeID, float] = {}
        self._answered: set[NodeID] = set()
        self._sessions_when_asked: dict[NodeID, NodeSession | None] = {}
        self.have_answered = asyncio.Event()

    @property
    def unreported(self) -> frozenset[NodeID]:
        """The nodes that have not answered yet, or not the last request."""
        return frozenset(self._hosts()) - self._answered

    def _hosts(self) -> list[NodeID]:
        return [node.id for node in self._view.nodes() if not is_down(node)]

    def _hosts_to_read(self) -> list[NodeID]:
        """Return the nodes to poll, and stop tracking down nodes as unresponsive."""
        hosts = self._hosts()
        self._answered.intersection_update(hosts)
        for node in self._silent_since.keys() - hosts:
            self._end_silence(node)
        return hosts

    def _end_silence(self, node: NodeID) -> None:
        self._silent_since.pop(node, None)
        self._sessions_when_asked.pop(node, None)
        self.silent.discard(node)
        self.long_silent.discard(node)

    async def ask(self, *, searches: bool = False) -> None:
        """Query each node once. With `searches`, it first looks for data outside volumes."""
        await self._ask(self._hosts_to_read(), searches=searches)

    async def ask_reconnected(self, *, searches: bool = False) -> None:
        """Query the silent nodes that have a new session since they were last asked.

        Otherwise the silence of a restart would still count against a node that is back.
        """
        reconnected = [
            node
            for node in sorted(self.silent)
            if self._session_of(node) not in (None, self._sessions_when_asked.get(node))
        ]
        await self._ask(reconnected, searches=searches)

    def _session_of(self, identity: NodeID) -> NodeSession | None:
        node = self._view.node(identity)
        return node.session if node is not None and node.is_connected else None

    async def _ask(self, nodes: Iterable[NodeID], *, searches: bool) -> None:
        target = HOST_USAGE.path() + ("?search=1" if searches else "")
        async with asyncio.TaskGroup() as group:
            for node in nodes:
                self._sessions_when_asked[node] = self._session_of(node)
                group.create_task(self._read(node, target), name="host usage")
                await asyncio.sleep(0)  # setting up TLS takes a millisecond or two

    async def follow(self) -> None:
        """Keep the usage reports current until cancelled."""
        target = f"{HOST_USAGE.path()}?follow=1"
        readers: dict[NodeID, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                for node in self._hosts_to_read():
                    if node not in readers or readers[node].done():
                        reading = self._read(node, target)
                        readers[node] = group.create_task(reading, name="host usage")
                        await asyncio.sleep(0)
                await asyncio.sleep(USAGE_SECONDS)

    async def _read(self, node: NodeID, target: str) -> None:
        try:
            async with AsyncExitStack() as stack:
                async with awake_timeout(USAGE_SECONDS):
                    sending = agent_client(self._agents, node).send(Request("GET", target))
                    response = await stack.enter_async_context(sending)
                lines = response.lines()
                line = await _next_line(lines, USAGE_SECONDS) if response.status == 200 else b""
                if not line:
                    self._note_silence(node)
                while line:
                    self.usages[node] = msgspec.json.decode(line, type=HostUsage)
                    self._note_answer(node)
                    line = await _next_line(lines, 2 * USAGE_SECONDS)
        except ClusterError, OSError, msgspec.MsgspecError:
            self._note_silence(node)

    def _note_silence(self, node: NodeID) -> None:
        self.silent.add(node)
        self._answered.discard(node)
        since = self._silent_since.setdefault(node, awake_time())
        if awake_time() - since >= _LONG_SILENCE_SECONDS:
            self.long_silent.add(node)
        self._check_all_heard()

    def _note_answer(self, node: NodeID) -> None:
        self._end_silence(node)
        self._answered.add(node)
        self._check_all_heard()

    def _check_all_heard(self) -> None:
        if not self.have_answered.is_set() and all(
            node in self._answered or node in self.silent for node in self._hosts()
        ):
            self.have_answered.set()


async def _next_line(lines: AsyncIterator[bytes], seconds: float) -> bytes:
    async with awake_timeout(seconds):
        return await anext(lines, b"")

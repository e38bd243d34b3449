"""Calls between agents over the simulated network."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from agent.replication.peers import PeerRequest
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from tests.simulation.network import Network

LATE_SECONDS = 6.0


class Callee(Protocol):
    """A host, as its peers see it."""

    powered: bool

    def answer(self, caller: NodeID, method: str, request: PeerRequest) -> asyncio.Task[Any]:
        """Let the agent handle a call. The task returns the error, if there is one."""
        ...


class SimulatedPeers:
    """Implements `Peers`. A call goes on when its caller has given up or died.

    With `LinkFaults.twice` it arrives again seconds later; with `breaks` its answer is lost.
    A killed agent's tasks take a moment to end, and must begin no call meanwhile.
    """

    def __init__(
        self,
        node: NodeID,
        hosts: Mapping[NodeID, Callee],
        network: Network,
        group: asyncio.TaskGroup,
    ) -> None:
        self._node = node
        self._hosts = hosts
        self._network = network
        self._group = group
        self.is_killed = False

    def to(self, node: NodeID, address: str) -> _Peer:
        return _Peer(lambda method, request: self._call(NodeID(address), method, request))

    async def _call(self, target: NodeID, method: str, request: PeerRequest) -> Any:
        if self.is_killed:
            raise Unavailable("the caller was killed")
        rng, faults = self._network.rng, self._network.faults
        if rng.random() < faults.twice:
            delay = rng.uniform(0.0, LATE_SECONDS)
            self._group.create_task(self._deliver(target, method, request, delay))
        is_lost = rng.random() < faults.breaks
        outcome = await asyncio.shield(
            self._group.create_task(self._deliver(target, method, request, 0.0))
        )
        if is_lost:
            raise Unavailable("the connection broke")
        if isinstance(outcome, ClusterError):
            raise outcome
        return outcome

    async def _deliver(
        self, target: NodeID, method: str, request: PeerRequest, delay: float
    ) -> Any:
        await asyncio.sleep(delay)
        await self._network.travel(self._node, target)
        if not self._hosts[target].powered:
            await asyncio.sleep(LATE_SECONDS)
            return Unavailable("no route to host")
        answering = self._hosts[target].answer(self._node, method, request)
        await asyncio.wait([answering])
        await self._network.travel(target, self._node)
        return (
            Unavailable("the connection broke") if answering.cancelled() else answering.result()
        )


class _Peer:
    """Implements `Peer`: each of its methods sends one request."""

    def __init__(self, call: Callable[[str, PeerRequest], Awaitable[Any]]) -> None:
        self._call = call

    def __getattr__(self, method: str) -> Callable[[PeerRequest], Awaitable[Any]]:
        return lambda request: self._call(method, request)

"""Follows the nodes' traffic streams for as long as somebody reads the numbers."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

import structlog

from manager.ingress.traefik_service import proxy_tasks
from manager.ingress.traffic.agent_stream import FollowTraffic
from manager.ingress.traffic.node_load import RATE_SECONDS, SILENT_SECONDS, NodeLoad
from manager.state.serving import is_down
from manager.state.view import View
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.states import TaskState
from shoal.model.traffic import (
    REPORT_SECONDS,
    NodeTraffic,
    Sides,
    Traffic,
    TrafficQuery,
    Watched,
)

_log = structlog.get_logger(__name__)

LEASE_SECONDS = 15.0
_STALLED_SECONDS = 2 * SILENT_SECONDS
"""A stream without a report for this long is opened again, and then gets `RATE_SECONDS`."""


class TrafficWatch:
    """The load on services. It works on every manager, and costs nothing without a reader."""

    def __init__(self, view: View, follow: FollowTraffic) -> None:
        self._view = view
        self._follow = follow
        self._read_at: dict[Watched, float] = {}
        self._loads: dict[Watched, dict[NodeID, NodeLoad]] = {}
        self._wanted = asyncio.Event()
        self._reported = asyncio.Event()  # replaced after each report

    def read(self, watched: Watched) -> Traffic:
        """Return the latest numbers, and keep measuring for `LEASE_SECONDS`."""
        now = monotonic()
        if watched not in self._loads:
            self._loads[watched] = {}
            self._wanted.set()
        self._read_at[watched] = now
        loads = self._loads[watched]
        current = {node: load for node, load in loads.items() if load.is_current(now)}
        nodes = self._nodes_of(watched)
        serving = [loads[node] for node in nodes if node in loads]
        return Traffic(
            requests=sum(load.requests for load in loads.values()),
            requests_per_second=sum(load.requests_per_second(now) for load in serving),
            sides=sum((load.sides for load in loads.values()), Sides()),
            connections=sum(load.connections for load in current.values()),
            tasks={task: use for load in serving for task, use in load.tasks(now).items()},
            silent=tuple(node for node in nodes if node not in current),
            without_sides=tuple(n for n in nodes if n in loads and loads[n].lacks_sides),
        )

    async def read_complete(self, watched: Watched, seconds: float) -> Traffic:
        """Like `read`, but first wait up to `seconds` until no node is silent."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.read(watched).silent:
                    await self._reported.wait()
        return self.read(watched)

    async def run(self) -> None:
        """Keep one stream open to each node that has numbers to report, until cancelled."""
        streams: dict[NodeID, tuple[TrafficQuery, asyncio.Task[None]]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                self._wanted.clear()
                queries = self._queries()
                for node in [n for n in streams if streams[n][0] != queries.get(n)]:
                    streams.pop(node)[1].cancel()
                for node, query in queries.items():
                    if node not in streams:
                        stream = self._keep_following(node, query)
                        streams[node] = query, group.create_task(stream, name="traffic")
                        await asyncio.sleep(0)  # setting up TLS takes a millisecond or two
                await wait_for_event(self._wanted, REPORT_SECONDS if self._loads else None)

    def _queries(self) -> dict[NodeID, TrafficQuery]:
        """Forget what nobody reads any more; return what to ask of each node."""
        oldest = monotonic() - LEASE_SECONDS
        for watched in [watched for watched, at in self._read_at.items() if at < oldest]:
            del self._read_at[watched], self._loads[watched]
        by_node: dict[NodeID, list[Watched]] = {}
        for watched in self._loads:
            for node in self._nodes_of(watched):
                by_node.setdefault(node, []).append(watched)
        return {node: TrafficQuery(watched=tuple(asked)) for node, asked in by_node.items()}

    def _nodes_of(self, watched: Watched) -> list[NodeID]:
        """Return the nodes that run Traefik or the service, as far as each is measured."""
        tasks: Iterable[Task] = proxy_tasks(self._view) if watched.requests else ()
        service = self._view.service_named(watched.service)
        if service is not None and (watched.cpu or watched.connections):
            tasks = (*tasks, *self._view.tasks_of_service(service.id))
        ids = {t.node_id for t in tasks if t.node_id and t.status.state == TaskState.RUNNING}
        nodes = filter(None, map(self._view.node, sorted(ids)))
        return [node.id for node in nodes if not is_down(node)]

    async def _keep_following(self, node: NodeID, query: TrafficQuery) -> None:
        patience = _STALLED_SECONDS
        while True:
            try:
                await self._follow_once(node, query, patience)
            except (ClusterError, OSError) as error:  # `read` names the node as silent
                _log.debug("traffic stream ended", node=node, reason=str(error))
                patience = RATE_SECONDS if isinstance(error, TimeoutError) else patience
            await asyncio.sleep(REPORT_SECONDS)

    async def _follow_once(self, node: NodeID, query: TrafficQuery, patience: float) -> None:
        async with asyncio.timeout(patience) as deadline:

            def receive(report: NodeTraffic) -> None:
                now = monotonic()
                deadline.reschedule(now + patience)
                for watched in query.watched:
                    if (loads := self._loads.get(watched)) is not None:
                        if node not in loads:
                            loads[node] = NodeLoad(watched)
                        loads[node].add(report, now)
                self._reported.set()
                self._reported = asyncio.Event()

            await self._follow(node, query, receive)

"""Finds the services of a deploy that have the room to run their replicas twice.

The scheduler knows only reservations, and most services have none. So the nodes are also asked
how much memory is in use.
"""

import asyncio
from collections.abc import Collection

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.history.history_store import read_history
from manager.apps.history.source_history import SourceHistory
from manager.apps.rollout.pace.at_once import replaced_at_once, surge_candidates
from manager.apps.rollout.states import Rollout, States
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.aio.concurrent import run_all
from shoal.model.api.routes.usage_routes import HOST_LOAD
from shoal.model.api.usage import HostLoad
from shoal.model.ids import NodeID

_ANSWER_SECONDS = 5.0
_USABLE_PART = 0.5
"""The rest is for a canary, for jobs, and for a release that needs more than the last one."""


class SurgeRoom:
    """Measures beside the rollout's first steps, and puts the result into its timers."""

    def __init__(self, operations: ClusterOperations, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._queries = NodeQueries(ask_agent, _ANSWER_SECONDS)
        self._has_begun = asyncio.Event()
        self._nodes_of: dict[str, set[NodeID]] = {}
        self._fitting: tuple[str, ...] = ()

    def begin(self, rollout: Rollout, states: States) -> None:
        """Choose the services to measure. After the first write, their tasks are in flux."""
        operations, view, stored = self._operations, self._operations.memory, rollout.stored
        if stored is None or stored.is_rollback or states.timers.has_written:
            return
        if stored.canary.holds:  # by its promotion, the figures would be outdated
            return
        steps = rollout.steps.values()
        if names := surge_candidates(view, steps):
            sources = SourceHistory(view, operations.sealer, read_history(view, stored.app))
            now = operations.clock.now()
            names &= replaced_at_once(view, sources, steps, now, operations.ids, spare=1)
        for service in filter(None, map(view.service_named, names)):
            tasks = (task for task in view.tasks_of_service(service.id) if task.wanted)
            self._nodes_of[service.spec.name] = {task.node_id for task in tasks if task.node_id}
        self._has_begun.set()

    async def find(self) -> None:
        """A service with a task on a node that does not answer is updated in turns."""
        await self._has_begun.wait()
        nodes = sorted({node for own in self._nodes_of.values() for node in own})
        loads = await run_all(
            self._queries.read_or_none(node, HOST_LOAD.path(), HostLoad) for node in nodes
        )
        roomy = {
            node
            for node, load in zip(nodes, loads, strict=True)
            if load is not None and _fits_twice(load, self._nodes_of)
        }
        self._fitting = tuple(sorted(n for n, own in self._nodes_of.items() if own <= roomy))

    def noted_in(self, states: States) -> States:
        may_surge = self._fitting or states.timers.may_surge
        return replace(states, timers=replace(states.timers, may_surge=may_surge))


def _fits_twice(load: HostLoad, names: Collection[str]) -> bool:
    needed = sum(container.memory for container in load.containers if container.name in names)
    return needed <= _USABLE_PART * (load.memory.total - load.memory.used)

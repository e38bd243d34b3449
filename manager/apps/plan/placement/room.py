"""Checks whether a node has capacity for several services at once."""

from collections.abc import Sequence

import msgspec

from manager.apps.plan.placement.members import Member, staying_tasks
from manager.apps.plan.steps import ServiceStep
from manager.state.node_fit.filters import demand_of
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal, relevant_filters
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.changes import Delete
from shoal.model.host_paths import concurrent_tasks
from shoal.model.ids import NodeID


class Usage(msgspec.Struct, frozen=True):
    """The combined CPU, memory and host port reservations of new tasks."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    ports: tuple[tuple[str, int], ...] = ()

    def __add__(self, other: Usage) -> Usage:
        return Usage(
            self.nano_cpus + other.nano_cpus,
            self.memory_bytes + other.memory_bytes,
            self.ports + other.ports,
        )


class Room:
    """Tracks free node resources, counting those of tasks the deploy stops as free."""

    def __init__(self, view: Tables, steps: Sequence[ServiceStep]) -> None:
        self._view = Draft(view)
        for step in steps:
            if step.before is not None and not staying_tasks(view, step):
                self._view.apply(map(Delete, view.tasks_of_service(step.before.id)))
        self._load = Load(self._view)
        self._taken: dict[NodeID, Usage] = {}

    def usage(self, member: Member) -> Usage:
        if not member.is_replaced:
            return Usage()
        demand, tasks = demand_of(member.spec, {}), concurrent_tasks(member.spec)
        return Usage(
            tasks * demand.resources.nano_cpus,
            tasks * demand.resources.memory_bytes,
            tuple(demand.host_ports),
        )

    def suitable(self, member: Member) -> frozenset[NodeID]:
        """Return the nodes that could run one task of the service now."""
        if not member.is_replaced:
            return member.running
        demand = demand_of(member.spec, {})
        filters = relevant_filters(demand)
        return frozenset(
            node.id
            for node in self._view.nodes()
            if refusal(demand, node, self._load, filters) is None
        )

    def fits(self, usage: Usage, identity: NodeID) -> bool:
        if (node := self._view.node(identity)) is None:
            return False
        total = usage + self._taken.get(identity, Usage())
        free = self._load.available(node, generic=False)
        return (
            (not usage.nano_cpus or total.nano_cpus <= free.nano_cpus)
            and (not usage.memory_bytes or total.memory_bytes <= free.memory_bytes)
            and (not usage.ports or len(set(total.ports)) == len(total.ports))
        )

    def take(self, usage: Usage, node: NodeID) -> None:
        self._taken[node] = usage + self._taken.get(node, Usage())

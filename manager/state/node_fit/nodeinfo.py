"""The resources, ports and tasks of nodes during one scheduling pass. Pure.

A node's usage is the cluster state's totals plus this pass's assignments. Nothing is copied for
nodes that get no task, so a pass over thousands of nodes stays fast.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import msgspec

from manager.state.view import View, is_shutting_down
from shoal.model.defaults import host_ports, protocol_of
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, NodeDescription, Task
from shoal.model.services.resources import (
    NOTHING_RESERVED,
    FreeResources,
    claim_generic,
    free_generic_resources,
    reservations_of,
)
from shoal.model.spec.task import GenericResource, Resources
from shoal.model.states import TaskState

_NO_DESCRIPTION = NodeDescription()


class PassTotals(msgspec.Struct):
    """The resources assigned to a node in this pass."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    tasks: int = 0
    by_service: dict[ServiceID, int] = msgspec.field(default_factory=dict)
    host_ports: dict[tuple[str, int], int] = msgspec.field(default_factory=dict)
    discrete: dict[str, int] = msgspec.field(default_factory=dict)
    named: dict[tuple[str, str], int] = msgspec.field(default_factory=dict)


class Usage(NamedTuple):
    """The room that a task takes on a node. `generic` are the resources that it has claimed."""

    node: NodeID
    reserved: Resources
    generic: tuple[GenericResource, ...]
    ports: frozenset[tuple[str, int]]


def usage_of(task: Task) -> Usage | None:
    """Return a task's part of its node's totals; if it stops, only what is exclusive."""
    if task.node_id is None or task.ended or task.status.state < TaskState.ASSIGNED:
        return None
    ports = frozenset(
        (protocol_of(port), port.published_port)
        for port in host_ports(task.service_spec)
        if port.published_port
    )
    reserved = reservations_of(task.spec) if task.wanted else NOTHING_RESERVED
    return Usage(task.node_id, reserved, task.generic_resources, ports)


class Load:
    """The used and free resources of each node during one pass."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._placed: dict[NodeID, PassTotals] = {}
        self._free: dict[NodeID, FreeResources] = {}
        self.placed_tasks = 0

    def is_shutting_down(self, node: NodeID) -> bool:
        return is_shutting_down(self._view, node)

    def tasks(self, node: NodeID) -> int:
        """Return the number of tasks on a node."""
        placed = self._placed.get(node)
        return self._view.totals(node).tasks + (placed.tasks if placed is not None else 0)

    def tasks_of(self, node: NodeID, service: ServiceID) -> int:
        """Return the number of a service's tasks on a node."""
        count = self._view.totals(node).by_service.get(service, 0)
        placed = self._placed.get(node)
        return count + (placed.by_service.get(service, 0) if placed is not None else 0)

    def holds_port(self, node: NodeID, port: tuple[str, int]) -> bool:
        """Whether a host-mode port is taken on a node."""
        count = self._view.totals(node).host_ports.get(port, 0)
        placed = self._placed.get(node)
        return count + (placed.host_ports.get(port, 0) if placed is not None else 0) > 0

    def available(self, node: Node, *, generic: bool) -> FreeResources:
        """Return a node's free resources, including generic ones only if `generic`.

        The caller must not change the result.
        """
        if generic:
            return self._free_resources(node, generic=True)
        if node.id not in self._free:
            self._free[node.id] = self._free_resources(node, generic=False)
        return self._free[node.id]

    def _free_resources(self, node: Node, *, generic: bool) -> FreeResources:
        has = (node.description or _NO_DESCRIPTION).resources
        totals = self._view.totals(node.id)
        placed = self._placed.get(node.id)
        free = FreeResources()
        if generic:
            discrete, named = dict(totals.discrete), dict(totals.named)
            if placed is not None:
                _merge(discrete, placed.discrete)
                _merge(named, placed.named)
            free = free_generic_resources(has.generic_resources, discrete, named)
        free.nano_cpus = has.nano_cpus - totals.nano_cpus
        free.memory_bytes = has.memory_bytes - totals.memory_bytes
        if placed is not None:
            free.nano_cpus -= placed.nano_cpus
            free.memory_bytes -= placed.memory_bytes
        return free

    def claim(self, node: Node, wanted: Resources, ports: frozenset[tuple[str, int]]) -> Usage:
        """Return the room that a task would take on a node on which it fits."""
        generic: tuple[GenericResource, ...] = ()
        if wanted.generic_resources:
            free = self.available(node, generic=True)
            generic = claim_generic(wanted.generic_resources, free) or ()
        return Usage(node.id, wanted, generic, ports)

    def place(self, task: Task, usage: Usage) -> None:
        """Add a task that this pass assigns to a node."""
        self.placed_tasks += 1
        self._add_task(usage.node, task, 1)
        self.count(usage, 1)

    @contextmanager
    def without_tasks(self, tasks: Sequence[Task]) -> Iterator[None]:
        """Leave tasks that are about to stop out of their nodes' numbers of tasks."""
        placed = [(task.node_id, task) for task in tasks if task.node_id is not None]
        for node, task in placed:
            self._add_task(node, task, -1)
        try:
            yield
        finally:
            for node, task in placed:
                self._add_task(node, task, 1)

    @contextmanager
    def without_resources_of(self, *tasks: Task) -> Iterator[None]:
        """Count these tasks' resources and ports as free, for one that starts after them."""
        usages = [usage for task in tasks if (usage := usage_of(task)) is not None]
        for usage in usages:
            self.count(usage, -1)
        try:
            yield
        finally:
            for usage in usages:
                self.count(usage, 1)

    def _add_task(self, node: NodeID, task: Task, sign: int) -> None:
        placed = self._placed.setdefault(node, PassTotals())
        placed.tasks += sign
        _merge(placed.by_service, {task.service_id: sign})

    def count(self, usage: Usage, sign: int) -> None:
        """Take room on a node (sign 1), or free it (sign -1)."""
        node, wanted, generic, ports = usage
        self._free.pop(node, None)
        placed = self._placed.get(node) or self._placed.setdefault(node, PassTotals())
        placed.nano_cpus += sign * wanted.nano_cpus
        placed.memory_bytes += sign * wanted.memory_bytes
        if ports:
            _merge(placed.host_ports, dict.fromkeys(ports, sign))
        for resource in generic:
            if resource.discrete_resource_spec is not None:
                found = resource.discrete_resource_spec
                _merge(placed.discrete, {found.kind: sign * found.value})
            if resource.named_resource_spec is not None:
                name = resource.named_resource_spec
                _merge(placed.named, {(name.kind, name.value): sign})


def _merge[K](into: dict[K, int], more: dict[K, int]) -> None:
    for key, value in more.items():
        into[key] = into.get(key, 0) + value
        if not into[key]:
            del into[key]

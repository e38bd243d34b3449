"""Keeps room on a node for tasks that cannot be assigned to it yet. Pure.

A host port, a generic resource or a volume is free only once the old task has ended, and a
sidecar is replaced only after its owner. A `ReservedNode` keeps other tasks out meanwhile. It
counts only while its node can still take the task, so it never blocks room in vain.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple

from msgspec.structs import replace

from manager.orchestration.scheduler.sidecars import sidecar_slots
from manager.orchestration.tasks.slots import SlotKey, slot_key_of, stopping
from manager.state.keyed_changes import delete, edit
from manager.state.node_fit.filters import demand_of
from manager.state.node_fit.nodeinfo import Load, Usage
from manager.state.node_fit.pipeline import filters_once_ready, refusal
from manager.state.sidecars import is_living
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.changes import Change
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Task
from shoal.model.services.reserved_nodes import ReservedNode
from shoal.model.states import TaskState

_SlotID = tuple[ServiceID, SlotKey]


class _Hold(NamedTuple):
    """Room for `task`, shown as assigned. `slots` may use it: its own, and its owner's."""

    task: Task
    usage: Usage
    slots: tuple[_SlotID, ...]


def reservation(view: View, task: Task, node: NodeID, now: datetime) -> tuple[Change, ...]:
    """Return the change that keeps room on a node for a task and its sidecars."""
    return edit(view, ReservedNode, task.id, now, node_id=node)


class ReservedRoom:
    """The reservations during one scheduling pass. They are part of `load`."""

    def __init__(self, view: View, load: Load) -> None:
        self._view = view
        self._load = load
        self._holds: list[_Hold] = []
        for record in sorted(view.all_keyed(ReservedNode), key=lambda r: (r.created_at, r.id)):
            task, node = view.task(record.task_id), view.node(record.node_id)
            if task is None or node is None or not is_living(task):
                continue
            if task.status.state >= TaskState.ASSIGNED or self._hold(task, node, task):
                self._hold_for_sidecars(task, node)

    def node_of(self, task: Task) -> NodeID | None:
        record = self._view.keyed(ReservedNode, task.id)
        return record.node_id if record is not None else None

    def tasks_of(self, service: ServiceID) -> list[Task]:
        """Return the tasks of a service for which room is kept, as if they were assigned."""
        return [hold.task for hold in self._holds if hold.task.service_id == service]

    def has_room_for(self, task: Task) -> bool:
        return any(_slot_id(task) in hold.slots for hold in self._holds)

    @contextmanager
    def lent_to(self, task: Task) -> Iterator[None]:
        """Free the room that is kept for a task; keep it again unless the task gets a node."""
        slot, tasks = _slot_id(task), self._load.placed_tasks
        lent = [hold for hold in self._holds if slot in hold.slots]
        self._holds = [hold for hold in self._holds if slot not in hold.slots]
        for hold in lent:
            self._load.count(hold.usage, -1)
        try:
            yield
        finally:
            for hold in lent if self._load.placed_tasks == tasks else ():
                self._keep(hold)

    def assigned(self, task: Task, node: Node, now: datetime) -> tuple[Change, ...]:
        """End a task's reservation, or keep it for the sidecars that follow the task."""
        view = self._view
        old = view.task(task.replaces) if task.replaces is not None else None
        is_planned = (old is not None and is_living(old)) or self.node_of(task) is not None
        if is_planned and self._hold_for_sidecars(task, node):
            return reservation(view, task, node.id, now)
        return delete(view, ReservedNode, task.id)

    def _hold_for_sidecars(self, owner: Task, node: Node) -> bool:
        coming = (slot for slot in sidecar_slots(self._view, owner) if not slot.is_on(node))
        held = [slot for slot in coming if self._hold(slot.task, node, owner)]
        return any(slot.demand.needs_room for slot in held)

    def _hold(self, task: Task, node: Node, owner: Task) -> bool:
        """Keep room for a task if it fits once the node's stopping tasks have ended."""
        view, load = self._view, self._load
        if any(hold.slots[0] == _slot_id(task) for hold in self._holds):
            return True  # a sidecar of several owners
        demand = demand_of(task.service_spec, {})
        filters = filters_once_ready(demand)
        leaving = [other for other in view.tasks_of_node(node.id) if stopping(other)]
        with load.without_resources_of(*leaving, *filter(None, [kept_predecessor(view, task)])):
            if refusal(demand, node, load, filters) is not None:
                return False
            usage = load.claim(node, demand.resources, demand.host_ports)
        status = replace(task.status, state=TaskState.ASSIGNED)
        placed = replace(task, node_id=node.id, status=status)
        self._keep(_Hold(placed, usage, (_slot_id(task), _slot_id(owner))))
        return True

    def _keep(self, hold: _Hold) -> None:
        self._holds.append(hold)
        self._load.count(hold.usage, 1)


def _slot_id(task: Task) -> _SlotID:
    return task.service_id, slot_key_of(task)

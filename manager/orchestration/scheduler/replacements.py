"""Makes room for the new tasks of updates that the scheduler has refused. Pure.

Each decision is one group, which reserves nodes for new tasks and lets old tasks give way:

* The old tasks of a swap (`swaps`) stop at once, before their successors pull any image.
* In an app, a start-first task that fits only in its old task's place is exchanged for a
  stop-first one. No spec changes, so each slot and each update tries start-first again.

Runs after the scheduler. It writes one group at a time, because the next one may count on the
room that this one frees; the write wakes the row again.
"""

from collections.abc import Sequence
from datetime import datetime
from functools import cached_property

from msgspec.structs import replace

from manager.orchestration.allocator.task_addresses import address_holders
from manager.orchestration.scheduler.node_choices import NodeChoices
from manager.orchestration.scheduler.replica_limits import ReplicaCounts
from manager.orchestration.scheduler.reserved_room import reservation
from manager.orchestration.scheduler.sidecars import sidecar_slots
from manager.orchestration.scheduler.swaps import Swap, WaitingSlot, find_swap
from manager.orchestration.slots.held_tasks import may_release
from manager.orchestration.slots.transitions import Order, can_keep, release, remove, successor
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay
from manager.orchestration.tasks.slots import slot_key_of, stopping, unreachable
from manager.orchestration.tasks.update_rules import starts_first
from manager.state.app_policies.waiting_replicas import is_absent
from manager.state.node_fit.filters import Demand, demand_of, ready
from manager.state.node_fit.pipeline import filters_once_ready, refusal
from manager.state.serving import is_deployed_app
from manager.state.sidecars import is_living
from manager.state.slot_marks import is_prepared_first
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary
from shoal.model.changes import NOTHING, Change, Decision, Group, Update
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Node, Task, UpdatedSlot
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

_FULL = (Why.NOT_ENOUGH, Why.PORT_IN_USE)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Let old tasks give way to successors that can start in their room."""
    del key
    refused = [
        (old, new)
        for new in view.pending_tasks()
        if new.status.err and new.replaces is not None and not is_sidecar(new.service_spec)
        if (old := view.task(new.replaces)) is not None and is_living(old)
    ]
    if not refused:
        return NOTHING
    replacements = _Replacements(view, now, ids)
    stop_first = [(old, new) for old, new in refused if is_prepared_first(new)]
    start_first = [(old, new) for old, new in refused if not is_prepared_first(new)]
    exchanges = (replacements.exchange(old, new) for old, new in start_first)
    group = replacements.swap(stop_first) or next(filter(None, exchanges), None)
    return Decision(groups=(group,) if group else (), wake_at=replacements.wake_at)


class _Replacements:
    def __init__(self, view: View, now: datetime, ids: IdSource) -> None:
        self._view = view
        self._now = now
        self._ids = ids
        self._choices = NodeChoices(view, now)
        self._makers: dict[ServiceID, TaskMaker] = {}
        self._turns: dict[ServiceID, Turns] = {}

    @property
    def wake_at(self) -> datetime | None:
        return min(filter(None, (make.wake_at for make in self._makers.values())), default=None)

    def _maker(self, task: Task) -> TaskMaker | None:
        """Return the one maker of a task's service, which collects the times to wake at."""
        if (service := self._view.service(task.service_id)) is None:
            return None
        if service.id not in self._makers:
            self._makers[service.id] = TaskMaker(self._view, service, self._now, self._ids)
        return self._makers[service.id]

    # -- stop-first ----

    def swap(self, pairs: Sequence[tuple[Task, Task]]) -> Group | None:
        slots = [slot for old, new in pairs if (slot := self._waiting_slot(old, new))]
        swap = find_swap(self._view, self._choices, _without_shared_sidecars(self._view, slots))
        return self._swapping(swap) if swap else None

    def _waiting_slot(self, old: Task, new: Task) -> WaitingSlot | None:
        """Return the slot if its old task may stop now, and stops may help the new one."""
        cause = parse_cause(new.status.err)
        if cause.kind is Why.NO_SUITABLE_NODE and not cause.find(*_FULL, Why.MAX_REPLICAS):
            return None
        if (make := self._maker(new)) is None or not _is_update(make, old, new):
            return None
        if new.service_id not in self._turns:
            self._turns[new.service_id] = Turns(make)
        if not may_release(make, new, self._turns[new.service_id]):
            return None
        if new.status.state is TaskState.PENDING:
            return WaitingSlot(old, new)
        holders = None if self._awaits_earlier(new) else address_holders(self._view, new, old)
        return None if holders is None else WaitingSlot(old, new, holders)

    def _awaits_earlier(self, new: Task) -> bool:
        """Whether an earlier successor is still stopping, which frees its IP addresses."""
        return any(
            stopping(other) and not unreachable(self._view, other)
            for other in self._view.tasks_of_service(new.service_id)
            if slot_key_of(other) == slot_key_of(new)
        )

    def _swapping(self, swap: Swap) -> Group:
        changes: list[Change] = []
        for slot, node in swap:
            changes += release(self._makers[slot.new.service_id], slot.old, slot.new)
            changes += reservation(self._view, slot.new, node.id, self._now)
        return Group(
            tuple(changes),
            reason="the new tasks fit only in the room of the old ones",
            unchanged_objects=tuple(slot.new.service_id for slot, _ in swap),
            unchanged_statuses=tuple(slot.new.id for slot, _ in swap),
        )

    # -- start-first ----

    def exchange(self, old: Task, new: Task) -> Group | None:
        """Exchange a start-first task that fits only in its old task's place."""
        view = self._view
        node = view.node(old.node_id) if old.node_id is not None else None
        lacks_room = parse_cause(new.status.err).find(*_FULL) is not None
        if node is None or not lacks_room or old.status.state is not TaskState.RUNNING:
            return None
        counts = ReplicaCounts(view, [new], self._choices.reserved.tasks_of(new.service_id))
        counts.per_node.subtract(counts.replaced_by(new))
        demand = demand_of(new.service_spec, counts.per_node)
        with self._choices.load.without_resources_of(old):
            fits = self._choices.suitable(new, demand, [node])
        make = self._maker(new) if fits else None
        if make is None or not (_is_update(make, old, new) and can_keep(view, old)):
            return None
        if (
            not is_deployed_app(view, app_of(make.service.spec.labels))
            or not starts_first(view, make.service, slot_key_of(new))
            or self._is_room_coming(new, demand)
        ):
            return None
        return _exchanging(make, old, new, node)

    def _is_room_coming(self, task: Task, demand: Demand) -> bool:
        """Whether a node suits a task once it is back, or once its leaving tasks have ended."""
        view, load, app = self._view, self._choices.load, app_of(task.service_spec.labels)
        leaving = {t.id: t for t in (*self._ending, *_giving_way(view, app))}.values()
        changing, filters = {other.node_id for other in leaving}, filters_once_ready(demand)
        with load.without_resources_of(*leaving):
            return any(
                refusal(demand, node, load, filters) is None
                for node in view.nodes()
                if task.node_id in (None, node.id) and not is_absent(view, node)
                if node.id in changing or ready(demand, node, load) is not None
            )

    @cached_property
    def _ending(self) -> list[Task]:
        """The cluster's tasks that stop, or whose successors have a node."""
        placed = list(filter(_holds_room, self._view.tasks()))
        replaced = {task.replaces for task in placed if task.wanted}
        return [task for task in placed if not task.wanted or task.id in replaced]


def _giving_way(view: View, app: str) -> list[Task]:
    """Return the tasks of the app's canaries that leave their room to the app."""
    return [
        task
        for canary in view.all_keyed(Canary)
        if canary.app == app and (canary.gives_way or canary.has_ended)
        for task in filter(_holds_room, view.tasks_of_service(canary.candidate))
    ]


def _holds_room(task: Task) -> bool:
    return task.status.state >= TaskState.ASSIGNED and not task.ended


def _is_update(make: TaskMaker, old: Task, new: Task) -> bool:
    return make.is_outdated(old) and not make.is_outdated(new)


def _without_shared_sidecars(view: View, slots: Sequence[WaitingSlot]) -> list[WaitingSlot]:
    """Of the owners of one sidecar, keep the first, so that its room is counted once."""
    seen: set[tuple[ServiceID, int]] = set()
    kept = []
    for slot in slots:
        sidecars = {(s.task.service_id, s.task.slot) for s in sidecar_slots(view, slot.new)}
        if seen.isdisjoint(sidecars):
            kept.append(slot)
        seen |= sidecars
    return kept


def _exchanging(make: TaskMaker, old: Task, new: Task, node: Node) -> Group:
    """Remove the pending task, and let the updater watch its substitute instead."""
    delay = end_of_delay(new, make.now) - make.now
    created = successor(make, old, Order.PREPARE_FIRST, delay=delay)
    substitute, progress = created.object, make.service.update
    assert isinstance(substitute, Task)  # noqa: S101 - narrows the type of a change
    if progress is not None:
        watched = UpdatedSlot(task=substitute.id, begun_at=make.now)
        slots = tuple(watched if slot.task == new.id else slot for slot in progress.slots)
        progress = replace(progress, slots=slots)
    changes = (
        Update(replace(make.service, update=progress, updated_at=make.now)),
        *remove([new], "it does not fit beside the old task", make.now),
        created,
        *reservation(make.view, substitute, node.id, make.now),
    )
    return Group(changes, reason="only stop-first can work", unchanged_statuses=(new.id,))

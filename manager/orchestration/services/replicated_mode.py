"""Replicated services: as many slots as replicas, each with a task. Pure.

Called when the service or its tasks change and when nodes join or leave. Scaling up fills the
lowest free slots. Scaling down removes slots that are not running, then slots on the nodes with
the most tasks of this service. A sleeping service keeps its slots with their stopped tasks, as
a stopped one does.
"""

import sys
from collections.abc import Iterable, Sequence
from datetime import datetime

from manager.orchestration.services import one_shots
from manager.orchestration.services.stopped_services import stop_slots
from manager.orchestration.slots.transitions import advance, fill, remove
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import SlotKey, by_slot, is_finished
from manager.state.app_policies.first_starts import may_be_migrating
from manager.state.replicas import effective_replicas, is_asleep
from manager.state.serving import gets_requests
from manager.state.sidecars import shares_namespaces
from manager.state.view import View, is_stopped
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.defaults import Mode, mode_of
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.objects import Service, Task

ASLEEP = "its service is asleep"

TasksBySlot = dict[SlotKey, list[Task]]


def decide(
    view: View, key: str, now: datetime, ids: IdSource, most_new: int = sys.maxsize
) -> Decision:
    """Bring one replicated service to its number of slots, and replace tasks that ended.

    Fills at most `most_new` slots; their tasks wake the decider for the others.
    """
    service = view.service(ServiceID(key))
    if service is None or mode_of(service.spec) is not Mode.REPLICATED:
        return NOTHING
    if is_stopped(view, service):
        return NOTHING
    if (converted := one_shots.conversion(view, service, now)) is not None:
        return converted
    make = TaskMaker(view, service, now, ids)
    tasks_by_slot = by_slot(view.tasks_of_service(service.id))
    if is_asleep(view, service):
        return Decision(groups=tuple(stop_slots(make, ASLEEP)))
    occupied, replicas = _occupied(view, tasks_by_slot), effective_replicas(view, service)
    removed = _surplus(view, service, occupied, replicas)
    groups: list[Group] = []
    turns = Turns(make)
    for slot_key, tasks in occupied.items():
        if slot_key not in removed:
            groups.extend(advance(make, tasks, turns))
    groups.extend(_fill(make, tasks_by_slot, occupied, min(replicas - len(occupied), most_new)))
    free = [
        slot_key
        for slot_key in tasks_by_slot
        if slot_key not in occupied and slot_key[0] > replicas
    ]
    groups.extend(_remove_slots(make, tasks_by_slot, (*removed, *free)))
    return Decision(groups=tuple(groups), wake_at=make.wake_at)


def _occupied(view: View, tasks_by_slot: TasksBySlot) -> TasksBySlot:
    return {
        slot_key: tasks
        for slot_key, tasks in tasks_by_slot.items()
        if any(task.wanted for task in tasks) or is_finished(view, tasks)
    }


def _surplus(
    view: View, service: Service, occupied: TasksBySlot, replicas: int
) -> dict[SlotKey, None]:
    if shares_namespaces(view, service.spec):  # sidecars are paired by the order of slots
        return dict.fromkeys(list(occupied)[replicas:])
    return slots_to_remove(view, occupied, len(occupied) - replicas)


def removed_by_scaling(view: View, service: Service, replicas: int) -> list[Task]:
    """Return the tasks that would be removed if the service had so many replicas."""
    occupied = _occupied(view, by_slot(view.tasks_of_service(service.id)))
    return [t for key in _surplus(view, service, occupied, replicas) for t in occupied[key]]


def _fill(
    make: TaskMaker, tasks_by_slot: TasksBySlot, occupied: TasksBySlot, count: int
) -> Iterable[Group]:
    """Create tasks in the lowest free slots."""
    number = 0
    while count > 0:
        number += 1
        slot_key = (number, "")
        if slot_key in occupied:
            continue
        count -= 1
        yield from fill(
            make, slot_key, tasks_by_slot.get(slot_key, ()), "wanted by the service"
        )


def _remove_slots(
    make: TaskMaker, tasks_by_slot: TasksBySlot, slot_keys: Iterable[SlotKey]
) -> Iterable[Group]:
    """Remove every task of these slots."""
    for slot_key in slot_keys:
        if changes := remove(
            tasks_by_slot[slot_key], "its slot is not wanted any more", make.now
        ):
            yield Group(changes, reason="scale down")


def slots_to_remove(view: View, occupied: TasksBySlot, count: int) -> dict[SlotKey, None]:
    """Return the slots to remove: those not running first, then those on the fullest nodes.

    In both groups, a slot whose task may be migrating data comes last.
    """
    if count <= 0:
        return {}
    running_on_node: dict[NodeID, int] = {}
    ranked: list[tuple[bool, bool, int, int, SlotKey]] = []
    for slot_key, tasks in occupied.items():
        node = _running_node(view, tasks)
        if node is not None:
            running_on_node[node] = running_on_node.get(node, 0) + 1
        nth = running_on_node[node] if node is not None else 0
        migrates = any(may_be_migrating(view, task) for task in tasks)
        ranked.append((node is not None, migrates, -nth, -slot_key[0], slot_key))
    ranked.sort()
    return {entry[-1]: None for entry in ranked[:count]}


def _running_node(view: View, tasks: Sequence[Task]) -> NodeID | None:
    """Return the node of the slot's running task."""
    for task in tasks:
        if gets_requests(view, task):
            return task.node_id
    return None

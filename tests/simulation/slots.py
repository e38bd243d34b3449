"""What the checks know about slots, from the manual. The deciders have their own versions."""

from collections.abc import Iterable, Sequence
from datetime import datetime

from shoal.model.objects import Node, Task
from shoal.model.states import Availability, NodeState, TaskState
from shoal.model.stored_causes import Why, parse_cause
from tests.simulation.specs import restarts_of

SlotKey = tuple[int, str]
"""(slot number, "") in replicated services, (0, node ID) in global ones."""
_OWN_ENDS = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)


def slot_key_of(task: Task) -> SlotKey:
    return task.slot, "" if task.slot else task.node_id or ""


def creation_order(task: Task) -> tuple[datetime, str]:
    return task.created_at, task.id


def by_slot(tasks: Iterable[Task]) -> dict[SlotKey, list[Task]]:
    """Return the tasks of each slot, oldest first."""
    found: dict[SlotKey, list[Task]] = {}
    for task in sorted(tasks, key=creation_order):
        found.setdefault(slot_key_of(task), []).append(task)
    return found


def ended_by_itself(task: Task) -> bool:
    """Whether a task has exited or was rejected, and not because its host went away."""
    with_host = parse_cause(task.status.err).find(Why.EXIT_CODE_LOST, Why.ENDED_BY_SHUTDOWN)
    return task.status.state in _OWN_ENDS and with_host is None


def may_be_finished(tasks: Sequence[Task]) -> bool:
    """Whether the restart policy may allow a slot no further task, whatever its window."""
    kept = [task for task in tasks if task.desired_state < TaskState.REMOVE]
    ended = [task for task in kept if task.status.state in _OWN_ENDS]
    for task in ended:
        rule, is_complete = (
            restarts_of(task.service_spec),
            task.status.state is TaskState.COMPLETE,
        )
        if task is not kept[-1] and task.id != kept[-1].replaces:
            continue
        if rule.condition == "none" or 0 < rule.max_attempts < len(ended):
            return True
        if rule.condition == "on-failure" and is_complete:
            return True
    return False


def is_absent(node: Node) -> bool:
    """Whether a node is down, drained or paused."""
    return node.state is NodeState.DOWN or node.spec.availability != Availability.ACTIVE

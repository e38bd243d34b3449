"""Keeps a task on a down node assigned until its replacement runs. Pure.

The node may only be unreachable. If it returns first, its task keeps running and the successor
is stopped (`start_first_pairs`). A successor with local volumes takes over earlier, as soon as
it is scheduled (`manager.orchestration.scheduler.schedule`). Called by `task_restarts.heal`.

If the successor fails, the lost task stays. But a job's slot ends with its last attempt.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import SlotKey, is_finished, why_it_must_leave
from manager.orchestration.tasks.start_first_pairs import can_stay, is_running
from manager.state.serving import awaits_successor
from manager.state.view import View, creation_order
from shoal.model.changes import Change, Group
from shoal.model.objects import Node, Task
from shoal.model.states import Availability, TaskState

REPORT_TIME = timedelta(seconds=2)
"""How long an agent may take after connecting to report its ended tasks."""


def lost_task_to_keep(make: TaskMaker, tasks: Sequence[Task]) -> Task | None:
    """Return the slot's task on a down node, unless another task is running."""
    lost = [task for task in tasks if _may_still_run(make.view, task)]
    if not lost or any(task.wanted and is_running(make, task) for task in tasks):
        return None
    return min(
        lost,
        key=lambda task: (-task.status.state, make.is_outdated(task), creation_order(task)),
    )


def has_successor(make: TaskMaker, lost: Task, others: Sequence[Task]) -> bool:
    """Whether the lost task has a replacement, ignoring those of cancelled updates."""
    return any(
        task.wanted and (make.is_outdated(lost) or not make.is_outdated(task))
        for task in others
    )


def create_successor(
    make: TaskMaker, slot_key: SlotKey, lost: Task, others: Sequence[Task]
) -> list[Group]:
    """Create a replacement on another node, unless the restart policy has given up."""
    since = _node_of(make.view, lost).down_since or lost.created_at
    tried = [task for task in others if task.created_at >= since and not make.is_outdated(task)]
    why = why_it_must_leave(make.view, lost) or ""
    changes: list[Change] = [
        make.stop(task, "its update was cancelled") for task in others if task.wanted
    ]
    if not is_finished(make.view, tried):
        changes.append(make.create(slot_key, lost, reason=f"replaces task {lost.id}: {why}"))
    return [Group(tuple(changes), why)] if changes else []


def awaits_report_until(make: TaskMaker, tasks: Sequence[Task]) -> datetime | None:
    """Return until when a returned node's task and its replacement are both kept.

    After a reboot the old task only appears to be running until its agent reports, and the
    replacement may be almost healthy.
    """
    living = [task for task in tasks if task.wanted and not task.ended]
    if (
        len(living) != 2
        or not living[1].slot
        or living[1].status.state is not TaskState.STARTING
    ):
        return None
    if not is_running(make, living[0]) or not all(can_stay(make, task) for task in living):
        return None
    session = _node_of(make.view, living[0]).session
    if session is None or is_in_future(session.since, make.now):
        return None
    until = session.since + REPORT_TIME + make.view.stalled_since(session.since)
    return until if make.now < until else None


def next_report_deadline(make: TaskMaker, slots: Iterable[Sequence[Task]]) -> datetime | None:
    """Return the earliest time at which a slot stops waiting for an agent's report."""
    return min(
        filter(None, (awaits_report_until(make, tasks) for tasks in slots)), default=None
    )


def _may_still_run(view: View, task: Task) -> bool:
    """Whether the task has started, and could stay if its node returned."""
    if task.status.state < TaskState.STARTING or not awaits_successor(view, task):
        return False
    node = _node_of(view, task)
    return not (node.left or task.moves or node.spec.availability == Availability.DRAIN)


def _node_of(view: View, task: Task) -> Node:
    node = view.node(task.node_id) if task.node_id is not None else None
    assert node is not None  # noqa: S101 - callers ask only for tasks whose node exists
    return node

"""Stopped services: ends their tasks, and deletes stop records that no longer apply. Pure.

The deciders that create tasks skip a stopped service. Its slots, volume claims, IP addresses
and ports stay as they are.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime

from manager.orchestration.slots.transitions import keep_for_start, remove, stop
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import by_slot, is_finished
from manager.state.app_policies.container_data import is_checked
from manager.state.app_policies.kept_files import last_holder, last_with_files
from manager.state.view import View, is_stopped
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.changes import NOTHING, Decision, Delete, Group, Update
from shoal.model.defaults import job_schedule
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Task
from shoal.model.states import TaskState

REASON = "its service was stopped"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop the tasks of one stopped service."""
    record, service = view.keyed(ServiceStop, key), view.service(ServiceID(key))
    if record is None or service is None:
        return NOTHING
    if not is_stopped(view, service):
        return Decision(groups=(Group((Delete(record),), "the service was changed"),))
    groups = tuple(stop_slots(TaskMaker(view, service, now, ids), REASON))
    return Decision(groups=groups) if groups else NOTHING


def stop_slots(make: TaskMaker, reason: str) -> Iterator[Group]:
    """Stop all tasks of a service, and keep them as the history of their slots."""
    service = make.service
    for tasks in by_slot(make.view.tasks_of_service(service.id)).values():
        kept = [task for task in tasks if task.desired_state < TaskState.REMOVE]
        if is_finished(make.view, kept) and kept[-1].status.state is TaskState.COMPLETE:
            continue  # a start must not repeat a completed job
        if is_finished(make.view, kept) and not job_schedule(service.spec):
            changes = _reopen(make, kept, reason)
        else:
            changes = stop(kept, reason, make.now)
        if changes:
            yield Group(changes, reason)


def _reopen(make: TaskMaker, slot: Sequence[Task], reason: str) -> tuple[Update, ...]:
    """Let a start fill a slot whose restart policy has given up. Only tasks with files stay."""
    view, now = make.view, make.now
    keeps_files = is_checked(view, make.service.spec)
    holders = (last_with_files(view, slot), last_holder(slot)) if keeps_files else ()
    marked = keep_for_start((task for task in slot if task in holders), now)
    return *remove((task for task in slot if task not in holders), reason, now), *marked

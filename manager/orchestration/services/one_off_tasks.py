"""One-off tasks: creates the only task of a run, starts it, and removes the run. Pure.

The run's service is a job with the schedule `@update`, so `job_modes` creates no task for it.
That matters because it would replace a task whose node fails, and a command must not run twice.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.slots.transitions import stop
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import why_it_must_leave
from manager.state.caller_rights import lost_access
from manager.state.view import View
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.apps.lifecycle import OneOff
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group, Update
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Task
from shoal.model.states import TaskState

KEPT_WITHOUT_CLIENT = timedelta(hours=1)
"""How long a run without a client stays after its end, for its exit code and its log."""
_UNTIL_ATTACHED = timedelta(days=3650)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Take the next step of one run."""
    record, service = view.keyed(OneOff, key), view.service(ServiceID(key))
    if record is None:
        return NOTHING
    task = next(iter(view.tasks_of_service(ServiceID(key))), None)
    if service is None:
        if task is not None and not task.ended:  # it may still write to the data
            return NOTHING
        return Decision(groups=(Group((Delete(record),), "the run was removed"),))
    caller = Caller(kind=CallerKind.PERSON, name=record.user, role=record.role)
    if lost_access(view, caller, record.account, app_of(service.spec.labels)):
        return Decision(groups=(Group((Delete(service),), "the run's caller has lost access"),))
    end = _end(view, record, task)
    if end is not None and now >= end:
        return Decision(groups=(Group((Delete(service),), "the run is over"),))
    changes = _next_step(TaskMaker(view, service, now, ids), record, task)
    return Decision(groups=(Group(changes, "one-off task"),) if changes else (), wake_at=end)


def _end(view: View, record: OneOff, task: Task | None) -> datetime | None:
    until = record.until and record.until + view.stalled_since(record.updated_at)
    if record.needs_client:
        return until
    end = _end_without_client(record, task)
    return end and max(end, until or end)


def _end_without_client(record: OneOff, task: Task | None) -> datetime | None:
    if task is None:
        return record.updated_at + KEPT_WITHOUT_CLIENT if record.has_task else None
    if task.ended:
        return task.status.timestamp + KEPT_WITHOUT_CLIENT
    return None if task.wanted else task.updated_at + KEPT_WITHOUT_CLIENT


def _next_step(make: TaskMaker, record: OneOff, task: Task | None) -> tuple[Change, ...]:
    if not record.has_task:
        delay = timedelta() if record.may_start else _UNTIL_ATTACHED
        created = make.create((1, ""), delay=delay, reason="a one-off task")
        return created, Update(replace(record, has_task=True, updated_at=make.now))
    if task is None or task.ended or not task.wanted:
        return ()
    if why := why_it_must_leave(make.view, task):
        return stop([task], why, make.now)
    if record.may_start and task.desired_state is TaskState.READY:
        started = replace(
            task, desired_state=TaskState.COMPLETE, start_after=None, updated_at=make.now
        )
        return (Update(started),)
    return ()

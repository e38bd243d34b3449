"""The changes that stop and start a service. Pure.

A stop or start includes a write of the service. That wakes the deciders, has the caller's
rights checked, and enters the audit log. For a stopped service, it also drops the status of a
rolling update, whose tasks are gone, and makes a cron job skip the runs that it has missed.
"""

from datetime import datetime

from msgspec.structs import replace

from manager.apps.rollout.scaling import still_updating
from manager.orchestration.slots.transitions import stop
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import PAUSED, readiness_of, update_state
from manager.orchestration.tasks.slots import OutdatedTasks, slot_key_of, unreachable
from manager.state.app_policies.failed_jobs import tasks_to_give_up
from manager.state.app_policies.role_table import Occasion, ruling
from manager.state.keyed_changes import delete, put
from manager.state.view import View, is_stopped
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Group, Update
from shoal.model.defaults import restart_rule
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why


def stopping(view: View, service: Service, now: datetime) -> tuple[Change, ...]:
    """Return the changes that store the service, and stop it with this spec."""
    key = ServiceStop.id_for(service.id)
    record = ServiceStop(id=key, updated_at=now, spec_version=service.spec_version)
    return _written(service, now), put(view, record)


def starting(view: View, service: Service, now: datetime) -> tuple[Change, ...]:
    """Return the changes that store the service and start it."""
    _check_no_server_run(view, service)
    return _written(service, now), *delete(view, ServiceStop, service.id)


def starting_again(
    view: View, service: Service, now: datetime, ids: IdSource, *, completed: bool
) -> tuple[Change, ...]:
    """Return the changes that start a service if it is stopped, and fill its ended slots.

    Slots whose tasks have exited with 0 are filled only with `completed`. Running tasks stay,
    and so do the ended ones with their logs.
    """
    tasks = readiness_of(view, service)
    ended = (*tasks.given_up, *(tasks.completed if completed else ()))
    if not ended:
        return starting(view, service, now) if is_stopped(view, service) else ()
    _check_no_server_run(view, service)
    started = replace(service, updated_at=now)
    if restart_rule(service.spec).max_attempts:  # they are counted for each spec version
        renewed = replace(started, spec_version=service.spec_version + 1)
        started = still_updating(view, service, renewed)
    if is_stopped(view, service) or _is_paused_for_nothing(view, service):
        started = replace(started, update=None, update_status=None)
    make = TaskMaker(view, started, now, ids)
    created = (make.create(slot_key_of(task), reason="started again") for task in ended)
    return Update(started), *delete(view, ServiceStop, service.id), *created


def deploy_fills_slots(view: View, service: Service | None) -> bool:
    """Whether a deploy starts the replicas of an unchanged service that have exited with 0."""
    completed = readiness_of(view, service).completed if service else []
    return bool(
        service and completed and ruling(view, service, Occasion.DEPLOY, completed).runs
    )


def giving_up(view: View, job: Service, now: datetime) -> Group:
    """Return the changes by which a job whose deploy has failed does not start later."""
    present = view.service(job.id)
    is_same = present is not None and present.job_status == job.job_status
    tasks = tasks_to_give_up(view, present) if present and is_same else []
    why = Why.DEPLOY_GAVE_UP().text
    return Group(
        stop(tasks, why, now), why, unchanged_statuses=tuple(task.id for task in tasks)
    )


def _is_paused_for_nothing(view: View, service: Service) -> bool:
    """Whether the service's update is paused, and has no old task left to protect."""
    outdated, tasks = OutdatedTasks(view, service), view.tasks_of_service(service.id)
    has_old_task = any(task.wanted and outdated.includes(task) for task in tasks)
    return update_state(service) in PAUSED and not has_old_task


def _check_no_server_run(view: View, service: Service) -> None:
    if not (run := server_run(view, service)):
        return
    advice = f"wait for that `shoal cp` or `shoal run`, or end it with `shoal app stop {run}`"
    if view.service_named(run) is None:
        advice = "it is stopping, so try again in a moment"
    raise FailedPrecondition(
        f"the one-off task {run} uses the data of {short_name(service.spec)}: {advice}"
    )


def has_stopped(view: View, task: Task) -> bool:
    """Whether a stop need not wait for a task: it has ended, or no node can confirm that."""
    has_no_node = task.status.state < TaskState.ASSIGNED or unreachable(view, task)
    return task.ended or (has_no_node and not task.wanted)


def server_run(view: View, service: Service) -> str:
    """Return the name of a run that copies the service's data or has its program on it."""
    for record in view.all_keyed(OneOff):
        if record.origin != service.id or not record.is_server:
            continue
        identity = ServiceID(record.id.partition("/")[2])
        run = view.service(identity)
        if run is None and not record.may_start:  # no process is left to wait for
            continue
        if run is not None and not record.has_task:
            return run.spec.name
        for task in view.tasks_of_service(identity):
            if not task.ended and (task.wanted or not unreachable(view, task)):
                return task.service_spec.name
    return ""


def _written(service: Service, now: datetime) -> Change:
    return Update(replace(service, update_status=None, updated_at=now))

"""Keeps a service without `restart` ended once it exits with 0, if its role says so. Pure.

A replica stays ended while others run. Once all have exited, the service becomes a job. The
replicated and global deciders check this before they restart a task, so the command cannot run
twice, however late a deploy notices its exit.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.slots.transitions import remove, stop
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.tasks.slots import OutdatedTasks, by_slot, last_task, slot_key_of
from manager.orchestration.updates.journal_entries import converted
from manager.state.app_policies.role_table import Occasion, ruling, was_stopped_by_hand
from manager.state.app_policies.roles import is_being_created
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.sidecars import why_owner_is_gone
from manager.state.slot_marks import stays_ended
from manager.state.view import View, creation_order
from shoal.model.apps.one_shot import as_one_shot, may_run_once
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Change, Decision, Group, Update
from shoal.model.errors import InvalidArgument
from shoal.model.objects import JobStatus, Service, Task
from shoal.model.rollouts import UNWRITTEN, AppRollout
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from shoal.model.validate.service import check_service

_DONE = "its slot is done"


def conversion(view: View, service: Service, now: datetime) -> Decision | None:
    """Return the decision that keeps replicas ended or converts the service, if one is due."""
    if not (may_run_once(service.spec) and app_of(service.spec.labels)):
        return None
    outdated, everyone = OutdatedTasks(view, service), view.tasks_of_service(service.id)
    exits = [
        t for t in everyone if t.status.state is TaskState.COMPLETE and not outdated.includes(t)
    ]
    new = [task for task in exits if _has_finished(view, task)]
    marked = [task for task in exits if stays_ended(task)]
    if not (new or marked):
        return None
    slots = by_slot(everyone)
    earlier = [task for task in marked if last_task(slots[slot_key_of(task)]) is task]
    # After one replica, the others stay ended too: a long batch must not repeat its last part.
    if not (earlier or _stay_ended(view, service, new, now)) or not _can_be_job(service.spec):
        return None
    ended = {slot_key_of(task) for task in (*earlier, *new)}
    living = [task for task in everyone if task.wanted and not task.ended]
    if len(ended) < readiness_of(view, service).desired or any(
        slot_key_of(task) not in ended for task in living
    ):
        groups = tuple(
            _keeping_ended(own[-1], slots[key], now) for key, own in by_slot(new).items()
        )
        return Decision(groups=groups) if groups else None
    if _awaits_other_spec(view, service):
        return None
    running = (
        t for t in living if t.desired_state is TaskState.RUNNING and not outdated.includes(t)
    )
    return _converting(view, service, (*earlier, *new, *running), now)


def _has_finished(view: View, task: Task) -> bool:
    """Whether the exit is new, and neither a user nor a shutdown has caused it."""
    return (
        task.desired_state is TaskState.RUNNING
        and not was_stopped_by_hand(task)
        and view.keyed(NodeShutdown, task.node_id or "") is None
        and why_owner_is_gone(view, task) is None
    )


def _stay_ended(view: View, service: Service, tasks: Sequence[Task], now: datetime) -> bool:
    if tasks and is_being_created(view, service, now):
        return not ruling(view, service, Occasion.FIRST_EXIT).runs
    return (
        any(view.node(task.node_id) is not None for task in tasks if task.node_id)
        and not ran_before_restore(view, service)
        and not ruling(view, service, Occasion.LATER_EXIT).runs
    )


def _can_be_job(spec: ServiceSpec) -> bool:
    try:
        check_service(as_one_shot(spec))
    except InvalidArgument:  # it has a setting that only services can have
        return False
    return True


def _keeping_ended(exited: Task, slot: Sequence[Task], now: datetime) -> Group:
    """Make the task the last one of its slot, and mark it so that it is not replaced."""
    why = Why.EXITED_BESIDE_OTHERS().text
    later = [task for task in slot if creation_order(task) > creation_order(exited)]
    earlier = [task for task in slot if creation_order(task) < creation_order(exited)]
    changes = (
        *stop([exited], why, now),
        *stop(earlier, _DONE, now),
        *remove(later, _DONE, now),
    )
    return Group(changes, reason=why)


def _converting(view: View, service: Service, tasks: Sequence[Task], now: datetime) -> Decision:
    """The up-to-date `tasks` become the job's first run. `job_modes` removes the others."""
    spec = as_one_shot(service.spec)
    status = JobStatus(last_execution=min(task.created_at for task in tasks))
    job = replace(
        service,
        spec=spec,
        spec_version=service.spec_version + 1,
        previous_spec=None,  # no update can change the mode back
        previous_spec_version=0,
        job_status=status,
        update=None,
        update_status=None,
        updated_at=now,
    )
    changes: list[Change] = [Update(job)]
    changes += (
        Update(
            replace(
                task,
                service_spec=spec,
                spec_version=job.spec_version,
                job_iteration=status.iteration,
                desired_state=max(task.desired_state, TaskState.COMPLETE),
                updated_at=now,
            )
        )
        for task in tasks
    )
    changes += (*_rewriting_version(view, service, spec), *converted(view, service, job))
    return Decision(groups=(Group(tuple(changes), reason="it exited with 0: it is a job"),))


def _awaits_other_spec(view: View, service: Service) -> bool:
    """Whether a rollout is about to update the service, which it could not do to a job."""
    rollout = view.keyed(AppRollout, app_of(service.spec.labels))
    step = rollout.services.get(service.spec.name) if rollout and rollout.is_running else None
    return (
        step is not None
        and step.action == "update"
        and step.now.phase in UNWRITTEN
        and step.spec_version == service.spec_version
    )


def _rewriting_version(view: View, service: Service, job: ServiceSpec) -> Iterator[Change]:
    """Put the job into the newest version that has the service's spec, so it is no change."""
    versions = view.all_keyed(AppVersion, app_of(job.labels))
    holders = (
        version
        for version in versions
        if is_same_spec(version.services.get(job.name), service.spec)
    )
    if (version := max(holders, key=lambda holder: holder.number, default=None)) is not None:
        yield Update(replace(version, services={**version.services, job.name: job}))

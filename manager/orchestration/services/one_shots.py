"""Turns a service that has exited with 0 into a job, if `state.lifecycle` says so. Pure.

The replicated and global deciders check this before they restart a task, so the command cannot
run twice, however late a deploy notices its exit.
"""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.tasks.slots import OutdatedTasks
from manager.orchestration.updates.journal_entries import converted
from manager.state.lifecycle.one_shots import becomes_job, has_finished
from manager.state.view import View
from shoal.model.apps.one_shot import as_one_shot, may_run_once
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Change, Decision, Group, Update
from shoal.model.errors import InvalidArgument
from shoal.model.objects import JobStatus, Service
from shoal.model.rollouts import UNWRITTEN, AppRollout
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.validate.service import check_service


def conversion(view: View, service: Service, now: datetime) -> Decision | None:
    """Return the decision that converts the service to a job, if it qualifies.

    Its up-to-date tasks become the job's first run. `job_modes` removes the others.
    """
    if not (may_run_once(service.spec) and app_of(service.spec.labels)):
        return None
    outdated = OutdatedTasks(view, service)
    tasks = [
        task
        for task in view.tasks_of_service(service.id)
        if (task.desired_state is TaskState.RUNNING and not task.ended)
        or has_finished(view, task)
        if not outdated.includes(task)
    ]
    if not becomes_job(view, service, tasks, now) or _awaits_other_spec(view, service):
        return None
    spec = as_one_shot(service.spec)
    try:
        check_service(spec)
    except InvalidArgument:  # it has a setting that only services can have
        return None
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
                desired_state=TaskState.COMPLETE,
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

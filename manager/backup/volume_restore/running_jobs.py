"""Stops an app's running jobs and one-off tasks before a restore replaces its data.

Most of them mount no volume and reach the data through a database, so no hold stops them. A
stopped run is not repeated: the restore may be meant to undo it.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from shlex import join

from manager.apps.rollout.service_stops import has_stopped, stopping
from manager.backup.volume_restore.initiators import is_initiator, may_write
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.store_writer import WriteChecks
from manager.orchestration.services.cron_jobs import giving_up_run
from manager.orchestration.tasks.new_tasks import TaskMaker, iteration_of
from manager.orchestration.tasks.slots import unreachable
from manager.state.app_policies.roles import Sign, role
from manager.state.view import View, is_stopped
from manager.state.writer_handover import has_started
from shoal.model.apps.lifecycle import is_one_off, is_temporary
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Change, Delete
from shoal.model.defaults import is_job, is_periodic
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource
from shoal.model.objects import Service, Task


def apps_using(view: View, volumes: Iterable[str]) -> list[str]:
    services = (service for volume in volumes for service in services_using(view, volume))
    return sorted({app_of(service.spec.labels) for service in services} - {""})


def running_jobs(view: View, app: str, begun_by: datetime | None = None) -> list[Service]:
    """Return the app's jobs and one-off tasks whose run has started and is not over."""

    def is_running(job: Service) -> bool:
        tasks = view.tasks_of_service(job.id)
        run = [task for task in tasks if task.job_iteration == iteration_of(job)]
        return any(task.wanted and not task.ended for task in run) and any(
            has_started(task) and (begun_by is None or task.created_at <= begun_by)
            for task in run
        )

    jobs = (s for s in view.services() if app_of(s.spec.labels) == app and _is_a_job(view, s))
    running = (job for job in jobs if not is_stopped(view, job) and is_running(job))
    # An initiator of a replica set changes no data, and the restore needs it.
    others = (job for job in running if not is_initiator(view, job) or may_write(view, job))
    return sorted(others, key=lambda job: job.spec.name)


def _is_a_job(view: View, service: Service) -> bool:
    """Of the probable jobs, only a name is reason enough to leave one stopped."""
    if is_job(service.spec):
        return True
    return not is_temporary(service.spec.labels) and role(view, service).reason is Sign.JOB_NAME


def _is_of_job(view: View, task: Task) -> bool:
    service = view.service(task.service_id)
    return is_job(task.service_spec) if service is None else _is_a_job(view, service)


def stopping_run(view: View, job: Service, now: datetime, ids: IdSource) -> Sequence[Change]:
    """Return the changes that end a run. Only a cron job starts again by itself."""
    if is_one_off(job.spec.labels):
        return (Delete(job),)
    if not is_periodic(job.spec):
        return stopping(view, job, now)
    return giving_up_run(TaskMaker(view, job, now, ids), "its app is being restored")


def stopping_runs(view: View, app: str) -> list[Task]:
    """Return the tasks of the app's jobs that are to stop, and have not been seen to."""

    def is_to_stop(task: Task) -> bool:
        service = view.service(task.service_id)
        return service is None or not task.wanted or is_stopped(view, service)

    return [
        task
        for task in view.tasks()
        if app_of(task.service_spec.labels) == app
        if not has_stopped(view, task) and is_to_stop(task) and _is_of_job(view, task)
    ]


async def may_stop(job: Service, checks: WriteChecks, *, by_deployer: bool) -> bool:
    """Whether a restore may end a run. Only an admin's may end a privileged one."""
    try:
        return not (by_deployer and await checks.privileges(job.spec))
    except Unavailable:  # a lost node is a usual reason for a restore
        return False


async def planned_stops(
    view: View, app: str, checks: WriteChecks, *, by_deployer: bool
) -> list[str]:
    """Return a plan's sentences about the runs that are in progress now."""
    stops = [
        about_stop(job)
        if await may_stop(job, checks, by_deployer=by_deployer)
        else about_spared(job)
        for job in running_jobs(view, app)
    ]
    return [*stops, *about_lost_runs(view, app)]


def about_stop(job: Service) -> str:
    """Say that a run is stopped, and how to repeat it."""
    name, app = job.spec.name, app_of(job.spec.labels)
    if is_one_off(job.spec.labels):
        return f"the one-off task {name} is stopped and removed"
    if is_periodic(job.spec):
        return (
            f"the run of cron job {name} is stopped; it runs again at its next scheduled time"
        )
    command = join(("shoal", "app", "start", f"{app}/{short_name(job.spec)}"))
    return (
        f"the running job {name} is stopped. It stays stopped until `{command}` or a deploy"
        " runs it again"
    )


def about_lost_runs(view: View, app: str) -> list[str]:
    """Name the runs that no agent can stop, also those that were stopped or replaced before."""
    lost = {
        (task.service_spec.name, node.name)
        for node in view.nodes()
        for task in view.tasks_of_node(node.id)
        if app_of(task.service_spec.labels) == app
        if has_started(task) and not task.ended and unreachable(view, task)
        if _is_of_job(view, task)
    }
    return [
        f"{job} may go on running on {node}, which does not respond, and reach the restored"
        " data; it stops when the node returns"
        for job, node in sorted(lost)
    ]


def about_spared(job: Service) -> str:
    return (
        f"job {job.spec.name} keeps running, and may change the restored data: it may be"
        " privileged, so only an admin can stop it"
    )

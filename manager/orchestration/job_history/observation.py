"""Adds to a job's history what the cluster's state shows. Pure.

The leader stores the result. Readers compute it too, so they see the stored tasks' runs even
under a leader that records nothing.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import islice, takewhile

from msgspec.structs import replace

from manager.orchestration.job_history.records import KEPT_RUNS, service_named, stored_history
from manager.orchestration.job_history.run_states import is_current, updated_run
from manager.orchestration.tasks.cron_schedules import (
    job_times,
    queued_time,
    schedules_of,
    tasks_in_progress,
)
from manager.state.app_policies.restores import is_being_restored
from manager.state.pauses import CRON_JOBS
from manager.state.view import View, is_stopped
from shoal.model.apps.job_history import JobHistory, JobRun, Obstacle, RunState, Trigger
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job, is_periodic, job_schedule
from shoal.model.formats.wording import utc_text
from shoal.model.ids import ServiceID
from shoal.model.objects import EPOCH, Service
from shoal.model.rollouts import AppRollout
from shoal.model.spec.service import ServiceSpec

MOST_COUNTED = 1000
_OBSTACLES = {
    Obstacle.RUN: (RunState.SKIPPED, "the run before it had not ended"),
    Obstacle.STOP: (RunState.SKIPPED, "the job was stopped"),
    Obstacle.TAKE_OVER: (
        RunState.SKIPPED,
        "this cluster had not taken over; the old one may have run the job",
    ),
}
_UNRECORDED = "runs before the next entry were not recorded, as by a leader before Shoal 0.7"
_RESTORED = "the cluster was restored from an earlier state; the job may have run"
_MISSED = "the cluster had no leader, or the app was being restored"
LATE = timedelta(minutes=1)


def observed_history(view: View, app: str, job: str, now: datetime) -> JobHistory:
    """Return the stored history with new runs, and with the present states of open ones."""
    history, service = stored_history(view, app, job), service_named(view, app, job)
    history = replace(history, runs=tuple(updated_run(view, r) for r in history.runs))
    if service is None:
        return replace(history, obstacle=None, obstacle_since=None)
    own = _new_runs(view, history, service) if is_job(service.spec) else ()
    for run in (*own, *_new_one_offs(view, history, service)):
        if run.service_id == service.id:
            history = _before_own_run(history, service, run)
        history = _with_run(history, updated_run(view, run))
    obstacle, since = _obstacle(view, history, service, now)
    if obstacle is history.obstacle:
        return history
    history = with_skipped_times(history, service.spec, now)
    return replace(history, obstacle=obstacle, obstacle_since=since)


def with_scheduled_run(view: View, job: Service, due: datetime, now: datetime) -> JobHistory:
    """Return the history once `job` has begun a run that has been due since a time."""
    history = observed_history(view, app_of(job.spec.labels), short_name(job.spec), now)
    times = [due, *_times_between(job.spec, due, now)]
    history = _with_missed(view, history, times, is_last_made_up=True)
    is_late = now - times[-1] >= LATE
    run = JobRun(
        service_id=job.id,
        iteration=job.job_status.iteration if job.job_status else 0,
        trigger=Trigger.SCHEDULE,
        state=RunState.WAITING,
        began_at=now,
        reason=f"late: it makes up for the run of {utc_text(times[-1])}" if is_late else "",
    )
    return _with_run(_before_own_run(history, job, run), run)


def with_missed_times(view: View, job: Service, due: datetime, now: datetime) -> JobHistory:
    """Return the history once `job` has given up the times since `due`."""
    history = observed_history(view, app_of(job.spec.labels), short_name(job.spec), now)
    times = [due, *_times_between(job.spec, due, now)]
    return _with_missed(view, history, times, is_last_made_up=False)


def _with_missed(
    view: View, history: JobHistory, times: list[datetime], *, is_last_made_up: bool
) -> JobHistory:
    cluster = view.cluster()
    if cluster is not None and cluster.forced_at is not None and cluster.forced_at > times[0]:
        return _with_span(history, times, RunState.UNKNOWN, _RESTORED)
    return _with_span(
        history, times[:-1] if is_last_made_up else times, RunState.MISSED, _MISSED
    )


def with_skipped_times(history: JobHistory, spec: ServiceSpec, until: datetime) -> JobHistory:
    """End the history's obstacle, and add the times at which the job was due meanwhile."""
    obstacle, since = history.obstacle, history.obstacle_since
    if obstacle is None or since is None:
        return history
    if obstacle is Obstacle.RUN and (run := _last_own_run(history)) and not run.state.is_open:
        until = min(until, run.ended_at or since)
    history = replace(history, obstacle=None, obstacle_since=None)
    queued = queued_time(spec, since, until) if obstacle is Obstacle.RUN else None
    times = [time for time in _times_between(spec, since, until) if time != queued]
    return _with_span(history, times, *_OBSTACLES[obstacle])


def _times_between(spec: ServiceSpec, after: datetime, until: datetime) -> list[datetime]:
    times = job_times(schedules_of(spec), after)
    return list(islice(takewhile(lambda time: time <= until, times), MOST_COUNTED))


def _with_span(
    history: JobHistory, times: list[datetime], state: RunState, reason: str
) -> JobHistory:
    if not times:
        return history
    last = times[-1] if len(times) < MOST_COUNTED else None
    span = JobRun(
        state=state, began_at=times[0], ended_at=last, times=len(times), reason=reason
    )
    return replace(history, runs=(*history.runs, span))


def _with_run(history: JobHistory, run: JobRun) -> JobHistory:
    number = history.last_number + 1
    return replace(
        history, runs=(*history.runs, replace(run, number=number)), last_number=number
    )


def _before_own_run(history: JobHistory, job: Service, run: JobRun) -> JobHistory:
    """Account for the time since the job's last run. A gap in the iterations proves runs."""
    # COMPAT(stored 0.6): A leader before 0.7 recorded nothing, and deleted old tasks.
    first = 1 if job_schedule(job.spec) else 0
    expected = history.iteration + 1 if history.service_id == job.id else first
    if run.iteration > expected:
        gap = JobRun(state=RunState.UNKNOWN, began_at=run.began_at, reason=_UNRECORDED)
        history = replace(
            history, runs=(*history.runs, gap), obstacle=None, obstacle_since=None
        )
    history = with_skipped_times(history, job.spec, run.began_at)
    return replace(history, service_id=job.id, iteration=run.iteration)


def _last_own_run(history: JobHistory) -> JobRun | None:
    own = (run for run in reversed(history.runs) if run.service_id == history.service_id)
    return next(own, None) if history.service_id else None


def _obstacle(
    view: View, history: JobHistory, job: Service, now: datetime
) -> tuple[Obstacle | None, datetime | None]:
    if not (is_job(job.spec) and is_periodic(job.spec)):
        return None, None
    run = _last_own_run(history) if history.service_id == job.id else None
    if is_stopped(view, job) and (stop := view.keyed(ServiceStop, job.id)):
        return Obstacle.STOP, stop.updated_at
    if CRON_JOBS.holds(view):
        times = (entry.ended_at or entry.began_at for entry in history.runs)
        return Obstacle.TAKE_OVER, max(times, default=now)
    if run is not None and is_current(job, run) and tasks_in_progress(view, job):
        return Obstacle.RUN, run.began_at if history.obstacle is None else now
    return None, None


def _new_runs(view: View, history: JobHistory, job: Service) -> Iterator[JobRun]:
    """Yield the job's own runs that have no entry yet."""
    last = history.iteration if history.service_id == job.id else -1
    starts: dict[int, datetime] = {}
    for task in view.tasks_of_service(job.id):
        if (iteration := task.job_iteration) is not None and iteration > last:
            starts[iteration] = min(task.created_at, starts.get(iteration, task.created_at))
    status = job.job_status
    if status is not None and status.last_execution is not None and status.iteration > last:
        starts[status.iteration] = status.last_execution
    for iteration, began_at in sorted(starts.items()):
        run = JobRun(
            service_id=job.id, iteration=iteration, state=RunState.WAITING, began_at=began_at
        )
        yield replace(run, trigger=_trigger(view, job)) if is_current(job, run) else run


def _trigger(view: View, job: Service) -> Trigger:
    """Tell what has begun the job's present run, if the schedule has not recorded that."""
    tasks = view.tasks_of_service(job.id)
    iteration = job.job_status.iteration if job.job_status else 0
    own = [task for task in tasks if task.job_iteration == iteration]
    if iteration == 0:
        return Trigger.DEPLOY
    is_over = bool(own) and all(task.ended for task in own)
    # A user's change clears the update status, so with one the run began under another leader.
    if is_over or (is_periodic(job.spec) and job.update_status is not None and own):
        return (
            Trigger.UNKNOWN
        )  # it began under another leader: a user's change clears the status
    app = app_of(job.spec.labels)
    if is_being_restored(view, app):
        return Trigger.RESTORE
    rollout = view.keyed(AppRollout, app)
    step = rollout.services.get(job.spec.name) if rollout and rollout.is_running else None
    is_deployed = step is not None and step.action != "keep" and not is_periodic(job.spec)
    return Trigger.DEPLOY if is_deployed else Trigger.MANUAL


def _new_one_offs(view: View, history: JobHistory, job: Service) -> Iterator[JobRun]:
    """An ended or old one is never new: its entry may have left the history already."""
    recorded = {run.service_id for run in history.runs}
    is_full = len(history.runs) >= KEPT_RUNS
    oldest = min(run.began_at for run in history.runs[-KEPT_RUNS:]) if is_full else EPOCH
    for record in view.all_keyed(OneOff):
        identity = ServiceID(record.id.partition("/")[2])
        if record.origin != job.id or not record.may_start or identity in recorded:
            continue
        for task in view.tasks_of_service(identity):
            if task.wanted and not task.ended and task.created_at > oldest:
                is_own_command = _program(task.service_spec) == _program(job.spec)
                yield JobRun(
                    service_id=identity,
                    iteration=task.job_iteration or 0,
                    trigger=Trigger.ONE_OFF,
                    state=RunState.WAITING,
                    began_at=task.created_at,
                    one_off=short_name(task.service_spec),
                    is_other_command=is_job(job.spec) and not is_own_command,
                )


def _program(spec: ServiceSpec) -> object:
    container = spec.task_template.container_spec
    return container and (container.command, container.args)

"""Cron jobs: start the runs of a job service that has the label `shoal.job.schedule`.

Pure. Runs when a service or its tasks change, after `job_modes`, which creates each run's
tasks. Runs never overlap: the next starts at the first scheduled time after the last one ended.
Runs missed without a leader, or during a restore of the app, cause one catch-up run. A schedule
can change both rules (`shoal.model.services.job_schedules`). The next run time is shown in the
service's update status, marked completed so that clients do not wait.

Until a cluster from a backup has taken over, no run starts, and none is caught up afterwards.
"""

from collections.abc import Collection
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.job_history.observation import LATE
from manager.orchestration.job_history.recording import recording_missed, recording_start
from manager.orchestration.services.stopped_services import stop_slots
from manager.orchestration.tasks.clock_skew import is_before_correction
from manager.orchestration.tasks.cron_schedules import (
    NICKNAMES,
    has_seconds,
    job_times,
    next_run,
    queued_time,
    schedules_of,
    tasks_in_progress,
)
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import awaits_reboot
from manager.state.app_policies.restores import has_services_stopped_by_restore
from manager.state.pauses import CRON_JOBS
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Change, Decision, Group, Update
from shoal.model.defaults import is_job, is_manual_job, is_periodic, job_schedule
from shoal.model.formats.wording import did_you_mean
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import JobStatus, Service, Task, UpdateStatus
from shoal.model.services.job_schedules import parse_schedules
from shoal.model.services.update_marks import mark_of
from shoal.model.shoal_labels import AT_UPDATES, JOB_SCHEDULE, UPDATE_SCHEDULE
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, UpdateMark, UpdateState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.validate.spec_errors import invalid

_LONGEST_SCHEDULE = 4096
"""Several times the length of a schedule that lists every value of every field."""
_QUOTED = 100
_WANTED = "give minute, hour, day of month, month and day of week, such as '0 3 * * *'"


def run_start(view: View, service: Service) -> datetime | None:
    """Return when a job's run in progress started; None if there is none."""
    if service.job_status is None or not tasks_in_progress(view, service):
        return None
    return service.job_status.last_execution


def planned_run(view: View, service: Service) -> datetime | None:
    """Return when a cron job starts next; None during a run, a stop or a pause."""
    if not is_periodic(service.spec) or CRON_JOBS.holds(view):
        return None
    if tasks_in_progress(view, service) or is_stopped(view, service):
        return None
    after = _last_end_or_change(view, service, service.updated_at)
    return next(job_times(schedules_of(service.spec), after), None)


def check_schedule(spec: ServiceSpec, now: datetime) -> None:
    """Refuse a schedule that is invalid, never due, or on a service that is not a job."""
    schedule = spec.labels.get(JOB_SCHEDULE)
    if schedule is None:
        return
    path = f"Labels.{JOB_SCHEDULE}"
    if not is_job(spec):
        raise invalid(
            path,
            "only jobs can have a cron schedule: use the mode replicated-job or global-job,"
            " which a Compose file sets in deploy.mode",
        )
    for one in parse_schedules(schedule) if schedule != AT_UPDATES else ():
        if why := why_never_due(one.cron, now):
            raise invalid(path, why)


def check_new_schedules(spec: ServiceSpec, stored: Collection[ServiceSpec]) -> None:
    """Refuse what only stored schedules may be, unless a `stored` spec has the schedule."""
    for label in (JOB_SCHEDULE, UPDATE_SCHEDULE):
        why = why_only_stored(schedule := spec.labels.get(label, ""))
        if why and all(earlier.labels.get(label) != schedule for earlier in stored):
            raise invalid(f"Labels.{label}", why)


def why_no_schedule(schedule: str, now: datetime) -> str:
    """Return why a new schedule is refused; "" if it is valid."""
    return why_only_stored(schedule) or why_never_due(schedule, now)


def why_only_stored(schedule: str) -> str:
    """Return why a schedule is refused as a new one, although a stored one keeps working."""
    if len(schedule) > _LONGEST_SCHEDULE:
        return (
            f"a cron schedule may have at most {_LONGEST_SCHEDULE} characters, not"
            f" {len(schedule)}: {_WANTED}"
        )
    # COMPAT(stored 0.7): Before 0.8, a schedule could begin with a field for seconds.
    if any(has_seconds(one.cron) for one in parse_schedules(schedule)):
        return f"a cron schedule has five fields, not six: {_WANTED}"
    return ""


def why_never_due(schedule: str, now: datetime) -> str:
    """Return why a schedule of any length is invalid or never due; "" if it is valid."""
    shown = repr(schedule if len(schedule) <= _QUOTED else f"{schedule[:_QUOTED]}...")
    try:
        due = next_run(schedule, now)
    except ValueError as error:
        word = "".join(schedule.split()[-1:])
        hint = did_you_mean(word, NICKNAMES) or _WANTED
        return f"{shown} is not a valid cron schedule ({error}): {hint}"
    return f"{shown} is never due: {_WANTED}" if due is None else ""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Start one job's next run if it is due; otherwise return when it will be."""
    service = view.service(ServiceID(key))
    schedule = job_schedule(service.spec) if service is not None else ""
    if service is None or not schedule:
        return NOTHING
    if is_stopped(view, service):
        return NOTHING
    if tasks := tasks_in_progress(view, service):
        make = TaskMaker(view, service, now, ids)
        if not all(make.is_outdated(task) and _has_found_no_node(task) for task in tasks):
            return NOTHING
        reason = "no node could take it, and the job has changed"
        return Decision(groups=(Group(giving_up_run(make, reason), reason),))
    if schedule == AT_UPDATES:
        has_run = (service.job_status or JobStatus()).last_execution is not None
        return NOTHING if has_run else _write_message(service, "runs at its next update", now)
    if is_manual_job(service.spec):
        return _write_message(service, "runs only with `shoal run`", now)
    if CRON_JOBS.holds(view):
        return _write_message(
            service, Why.UNTIL_TAKE_OVER().text, now, UpdateMark.AWAITS_TAKE_OVER
        )
    return _decide_by_time(view, service, now)


def _decide_by_time(view: View, service: Service, now: datetime) -> Decision:
    schedule, after = job_schedule(service.spec), _last_end_or_change(view, service, now)
    is_queued = _has_queued_run(view, service)
    due = now if is_queued else next(job_times(schedules_of(service.spec), after), None)
    if due is None:
        return _write_message(service, f"{schedule} is never due again", now)
    if due > now:
        written = _write_message(service, f"runs next at {due:%Y-%m-%d %H:%M:%S} UTC", now)
        return Decision(groups=written.groups, wake_at=due)
    if has_services_stopped_by_restore(view, app_of(service.spec.labels)):
        return NOTHING
    if not is_queued and _skips_missed_times(service.spec, after, now):
        reason = "skips the runs that it has missed"
        changed = replace(service, update_status=_status(reason, now), updated_at=now)
        missed = recording_missed(view, changed, due, now)
        return Decision(groups=(Group((Update(changed), *missed), reason),))
    before = service.job_status or JobStatus()
    begun = JobStatus(iteration=before.iteration + 1, last_execution=now)
    status = _status("runs as scheduled", now)
    changed = replace(service, job_status=begun, update_status=status, updated_at=now)
    changes = (Update(changed), *recording_start(view, changed, due, now))
    return Decision(groups=(Group(changes, reason=f"{schedule} is due"),))


def _has_queued_run(view: View, job: Service) -> bool:
    """Whether a time came during the last run, and the job is unchanged since that ended."""
    start = job.job_status.last_execution if job.job_status else None
    ends = [task.status.timestamp for task in view.tasks_of_service(job.id) if task.ended]
    if start is None or not ends or job.updated_at > max(ends):
        return False
    return queued_time(job.spec, start, max(ends)) is not None


def _skips_missed_times(spec: ServiceSpec, after: datetime, now: datetime) -> bool:
    """Whether all times since `after` are too long ago, and none is to be made up for."""
    times = (
        next_run(one.cron, max(after, now - LATE) if one.skips_missed else after)
        for one in schedules_of(spec)
    )
    return not any(due is not None and due <= now for due in times)


def giving_up_run(make: TaskMaker, reason: str) -> tuple[Change, ...]:
    """Return the changes that end a cron job's run, and leave the job to its next time."""
    job = make.service
    given_up = replace(job.job_status or JobStatus(), last_execution=None)
    stops = (change for group in stop_slots(make, reason) for change in group.changes)
    return Update(
        replace(job, job_status=given_up, update_status=None, updated_at=make.now)
    ), *stops


def _has_found_no_node(task: Task) -> bool:
    """Whether the scheduler refuses a task, for a reason that does not pass by itself."""
    will_pass = parse_cause(task.status.err).kind in (Why.WAITS_FOR_TASK, Why.VOLUME_HELD)
    is_refused = task.status.state is TaskState.PENDING and bool(task.status.err)
    return is_refused and not (will_pass or awaits_reboot(task))


def _last_end_or_change(view: View, service: Service, now: datetime) -> datetime:
    """Return the time from which the next run is calculated.

    That is the end of the last run, or the user's last change of the service if that is later.
    A change by the user clears the update status; `decide` writes it again at once.
    """
    status = service.update_status
    if status is None or mark_of(status) is UpdateMark.AWAITS_TAKE_OVER:
        return now
    if is_before_correction(status.started_at, now):
        return now
    ends = [task.status.timestamp for task in view.tasks_of_service(service.id) if task.ended]
    times = (status.started_at, *(ends or [service.created_at]))
    return max(time for time in times if not is_before_correction(time, now))


def _write_message(
    service: Service, message: str, now: datetime, mark: UpdateMark | None = None
) -> Decision:
    """Write the message into the service's update status, unless it is there already."""
    status = service.update_status
    if status is not None and status.message == message and mark_of(status) is mark:
        return NOTHING
    changed = replace(service, update_status=_status(message, now, mark), updated_at=now)
    return Decision(groups=(Group((Update(changed),), reason=message),))


def _status(message: str, now: datetime, mark: UpdateMark | None = None) -> UpdateStatus:
    return UpdateStatus(
        state=UpdateState.COMPLETED,
        started_at=now,
        completed_at=now,
        message=message,
        mark=mark,
    )

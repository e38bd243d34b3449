"""Reads and writes a job's history as one object, and keeps it within its limits. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.state.keyed_changes import delete, put
from manager.state.view import View
from shoal.model.apps.job_history import JobHistory, JobRun, RunState
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change
from shoal.model.defaults import is_job
from shoal.model.objects import EPOCH, Service

KEPT_RUNS = 30
KEPT_TROUBLES = 10
"""Older entries that are kept because they did not succeed."""
MOST_BYTES = 32 << 10
"""Of a job's earlier entries. The newest one has a few tasks with short reasons."""
KEPT_REMOVED_JOBS = 10


def job_named(view: View, app: str, job: str) -> Service | None:
    service = service_named(view, app, job)
    return service if service is not None and is_job(service.spec) else None


def service_named(view: View, app: str, name: str) -> Service | None:
    """A service that is no job has a history too, of its one-off tasks."""
    return next((s for s in view.services_of_app(app) if short_name(s.spec) == name), None)


def stored_history(view: View, app: str, job: str) -> JobHistory:
    """Return both records as one, which is empty if the job has none."""
    newest, earlier = (view.keyed(JobHistory, name) for name in _names(app, job))
    if newest is None:
        return JobHistory(id=JobHistory.id_for(_names(app, job)[0]), job=job)
    return replace(newest, runs=(*(earlier.runs if earlier else ()), *newest.runs))


def storing(view: View, app: str, history: JobHistory, now: datetime) -> tuple[Change, ...]:
    """Return the changes that store a history. Only the records that differ are written."""
    if history == stored_history(view, app, history.job):
        return ()
    _, earlier_name = _names(app, history.job)
    changes = [put(view, replace(history, runs=history.runs[-1:]))]
    before, runs = view.keyed(JobHistory, earlier_name), history.runs[:-1]
    if runs != (before.runs if before else ()):
        kept = _within_limits([_noting_removals(view, run, now) for run in runs])
        record = JobHistory(id=JobHistory.id_for(earlier_name), job=history.job, runs=kept)
        changes.append(put(view, record))
    return tuple(changes)


def forgetting_removed_jobs(view: View, app: str) -> Iterator[Change]:
    """Yield the changes that delete the histories of all but the last removed services."""
    present = {short_name(s.spec) for s in view.services_of_app(app)}
    removed = {record.job for record in view.all_keyed(JobHistory, app)} - present

    def last_activity(job: str) -> tuple[datetime, str]:
        runs = stored_history(view, app, job).runs
        return runs[-1].began_at if runs else EPOCH, job

    for job in sorted(removed, key=last_activity)[:-KEPT_REMOVED_JOBS]:
        for name in _names(app, job):
            yield from delete(view, JobHistory, name)


def _names(app: str, job: str) -> tuple[str, str]:
    return f"{app}/{job}.newest", f"{app}/{job}.earlier"


def _noting_removals(view: View, run: JobRun, now: datetime) -> JobRun:
    """A removal is noted with the next write, because it is not worth one of its own."""
    tasks = (
        task if task.removed_by or view.task(task.id) else replace(task, removed_by=now)
        for task in run.tasks
    )
    return replace(run, tasks=tuple(tasks))


def _within_limits(runs: Sequence[JobRun]) -> tuple[JobRun, ...]:
    older, recent = runs[: 1 - KEPT_RUNS], runs[1 - KEPT_RUNS :]
    troubles = [run for run in older if run.state is not RunState.SUCCEEDED]
    kept = [*troubles[-KEPT_TROUBLES:], *recent]
    while len(msgspec.json.encode(kept)) > MOST_BYTES:
        del kept[0]
    return tuple(kept)

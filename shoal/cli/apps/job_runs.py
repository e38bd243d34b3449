"""Prints the runs of an app's jobs, for `shoal history`."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.apps.history import JobRunEntry, JobRuns, JobRunTask
from shoal.model.formats.units import go_duration
from shoal.model.formats.wording import ago, utc_text

_HEADER = ("RUN", "STARTED", "DURATION", "STATE", "EXIT", "BY", "TASK", "NODE", "LOG", "NOTE")


def print_jobs(app: str, jobs: Sequence[JobRuns], now: datetime) -> None:
    """Print the last and the next run of each job."""
    print(f"\nJobs and one-off tasks; `shoal history {app}/JOB` lists the runs of one:")
    print_table(
        ("JOB", "LAST RUN", "NEXT RUN"),
        ((job.job, _last_run(job, now), _next_run(job)) for job in jobs),
    )


def print_runs(app: str, job: JobRuns, now: datetime) -> None:
    """Print a row for each run. A run of several tasks has a further row for each."""
    if job.runs:
        print_table(_HEADER, (row for run in job.runs for row in _rows(run, now)))
        print()
    else:
        print(printable(f"No run of {job.job} is recorded."))
    schedule = f" ({job.schedule})" if job.schedule else ""
    print(printable(f"Next run: {_next_run(job)}{schedule}"))
    if logs := [task for run in job.runs for task in run.tasks if not task.missing_log]:
        command = f"shoal logs {app}/{job.job} --task {logs[-1].task_id}"
        print(printable(f"To read a log, give its ID: {command}"))


def _last_run(job: JobRuns, now: datetime) -> str:
    if not (runs := [run for run in job.runs if not run.is_other_command]):
        return "none recorded"
    last = next((run for run in reversed(runs) if run.number), runs[-1])
    since = runs[-1].state if runs[-1] is not last else ""
    return f"{last.state}, {ago(last.started_at, now)}" + (since and f"; later ones {since}")


def _next_run(job: JobRuns) -> str:
    return utc_text(job.next_run) if job.next_run else job.no_next_run


def _rows(run: JobRunEntry, now: datetime) -> Iterator[tuple[str, ...]]:
    number = str(run.number or "-")
    if len(run.tasks) == 1:
        yield _task_row(number, run, run.tasks[0], now)
        return
    duration = _duration(run, now) if run.tasks else ""
    started = utc_text(run.started_at) if run.number or run.times else ""
    yield number, started, duration, run.state, "", run.trigger, "", "", "", run.reason
    yield from (_task_row("", None, task, now) for task in run.tasks)


def _task_row(
    number: str, run: JobRunEntry | None, task: JobRunTask, now: datetime
) -> tuple[str, ...]:
    started_at = task.started_at or (run.started_at if run else None)
    return (
        number,
        utc_text(started_at) if started_at else "",
        _duration(task, now),
        task.state,
        "" if task.exit_code is None else str(task.exit_code),
        run.trigger if run else "",
        task.name,
        task.node,
        f"({task.missing_log})" if task.missing_log else task.task_id,
        "; ".join(filter(None, (run.reason if run else "", task.reason))),
    )


def _duration(of: JobRunEntry | JobRunTask, now: datetime) -> str:
    end = now if of.state == "running" else of.ended_at
    if of.started_at is None or end is None:
        return ""
    seconds = (end - of.started_at).total_seconds()
    return go_duration(round(seconds)) if seconds >= 1 else "<1s"

"""Warns of a cron job whose run does not end. Runs never overlap, so it blocks later ones."""

from collections.abc import Container, Iterator
from datetime import datetime, timedelta
from itertools import islice, takewhile

from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import sentences
from manager.orchestration.services.cron_jobs import run_start
from manager.orchestration.tasks.cron_schedules import job_times, schedules_of
from manager.state.app_policies.job_runs import blocking_run
from manager.state.view import View
from shoal.model.api.problems import OF_CRON_RUN, Problem, ProblemKind, Severity
from shoal.model.defaults import is_periodic
from shoal.model.formats.wording import utc_text
from shoal.model.spec.service import ServiceSpec

_SHORTEST = timedelta(seconds=30)
"""On a busy node, the start of a task can take several periods of a very frequent job."""
_MOST_COUNTED = 100


def blocked_cron_jobs(view: View, now: datetime, troubled: Container[str]) -> Iterator[Problem]:
    """Yield a warning for each job without another problem whose run has lasted two periods."""
    for service in view.services():
        if not is_periodic(service.spec) or service.spec.name in troubled:
            continue
        if (start := run_start(view, service)) is None or now - start < _SHORTEST:
            continue
        if any(blocking_run(view, task) for task in view.tasks_of_service(service.id)):
            continue  # the node's problem covers it
        due = job_times(schedules_of(service.spec), start)
        skipped = list(islice(takewhile(lambda time: time <= now, due), _MOST_COUNTED))
        if _has_lasted_two_periods(skipped, now - start):
            yield _problem(view, service.spec, start, skipped)


def _has_lasted_two_periods(skipped: list[datetime], duration: timedelta) -> bool:
    """A run that was started by hand can pass two scheduled times in just over one period."""
    match skipped:
        case [first, second]:
            return duration >= 2 * (second - first)
        case _:
            return len(skipped) > 2


def _problem(
    view: View, spec: ServiceSpec, start: datetime, skipped: list[datetime]
) -> Problem:
    count = f"at least {_MOST_COUNTED}" if len(skipped) == _MOST_COUNTED else len(skipped)
    name, make = spec.name, ServiceActions(view, [spec])
    return Problem(
        id=OF_CRON_RUN + name,
        kind=ProblemKind.BELOW_REPLICAS,
        severity=Severity.WARNING,
        title=f"Cron job {name} skips its runs: an earlier run has not ended",
        reason=sentences(
            f"That run started at {utc_text(start)}",
            f"Runs never overlap, so {count} runs were skipped since then",
            "To limit a run's duration, start its command with `timeout SECONDS`",
        ),
        since=skipped[0],
        services=(name,),
        actions=(make.restart("If it hangs, end the run"), make.logs()),
    )

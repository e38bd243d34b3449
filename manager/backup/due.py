"""The one schedule of the periodic jobs of backups. Pure."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from functools import lru_cache

from msgspec import Struct

from manager.orchestration.tasks.cron_schedules import next_run

SETTLE = timedelta(minutes=5)
"""The delay before a job's first run, so that it does not compete with a deploy."""
LONGEST_SLEEP = 60.0
"""The wall clock may change while a controller sleeps."""
_MINUTE, _HOUR, _YEAR = timedelta(minutes=1), timedelta(hours=1), timedelta(days=365)


class Job(Struct, frozen=True, kw_only=True):
    """The delays of a periodic job.

    Attributes:
        every: between runs, unless a cron schedule gives the times.
        retry: after a failure. It doubles with each further one, up to `longest_retry`.
    """

    every: timedelta = _YEAR
    retry: timedelta = timedelta()
    longest_retry: timedelta = 6 * _HOUR


CLUSTER = Job(retry=_MINUTE)
VOLUME = Job(retry=_MINUTE, longest_retry=_HOUR)
RESUMED_VOLUME = Job(retry=timedelta(seconds=15), longest_retry=_HOUR)
"""After an attempt has uploaded data, and then lost the node or the storage."""
DEFINITION = IMAGES = Job(retry=5 * _MINUTE)
TEST = Job(every=timedelta(days=7), retry=6 * _HOUR)
UPKEEP = Job(every=23 * _HOUR)
"""Verifying and pruning follow a backup: after less than a day, so that each daily one does."""
THINNING = Job(every=UPKEEP.every / 2)


def due_at(
    job: Job,
    last: datetime | None,
    now: datetime,
    *,
    cron: str = "",
    is_first: bool = False,
    failures: int = 0,
    requests: Iterable[datetime] = (),
) -> datetime:
    """Return when a job is due. It counts from `last`, so missed runs become one.

    `last` is the end of the last attempt, or the creation if the run `is_first`. Without it, or
    if the clock was set back before it, the job is due now: a run too many does no harm.
    """
    times = [min(request, now) for request in requests]
    if last is None or last > now + _MINUTE:
        return min([now, *times])
    times.append(next_time(cron, last) if cron else last + job.every)
    if failures:
        times.append(last + min(job.retry * (1 << min(failures - 1, 10)), job.longest_retry))
    elif is_first:
        times.append(last + SETTLE)
    return min(times)


@lru_cache(maxsize=1024)  # each step of a round asks for every volume and app
def next_time(cron: str, after: datetime) -> datetime:
    """Return a valid cron schedule's next time."""
    return next_run(cron, after) or after + _YEAR


def seconds_until(times: Iterable[datetime], now: datetime) -> float:
    """Return how long a controller sleeps if its jobs are due at these times."""
    return min([LONGEST_SLEEP, *((time - now).total_seconds() for time in times)])

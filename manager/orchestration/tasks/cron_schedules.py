"""Says when a cron schedule is due, and whether a run is in its way. Pure."""

import re
from collections.abc import Iterator
from datetime import datetime, tzinfo

from manager.orchestration.tasks.new_tasks import iteration_of
from manager.state.serving import is_on_down_node
from manager.state.view import View
from shoal.model.objects import Service, Task

_LONGEST_ZONE = 64
_ZONE = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.*)")
NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


def next_run(schedule: str, after: datetime) -> datetime | None:
    """Return when a schedule is due next; None if never again.

    Accepts `0 3 * * *`, `CRON_TZ=Europe/Berlin 30 2 * * MON-FRI` and `@daily`; times are UTC
    unless the schedule names a time zone. Daylight saving changes work as in Debian's cron.

    Raises:
        ValueError: the schedule cannot be parsed.
    """
    return next(due_times(schedule, after), None)


def due_times(schedule: str, after: datetime) -> Iterator[datetime]:
    """Parse a schedule as `next_run` does, and return all times at which it is due."""
    from cronsim import CronSim, CronSimError  # imported late: with zoneinfo it takes 300 kB

    with_zone = _ZONE.fullmatch(schedule.strip())
    zone, text = (
        (with_zone[1], with_zone[2]) if with_zone is not None else ("UTC", schedule.strip())
    )
    # COMPAT(stored 0.5): Before 0.6, a schedule had no limit. Only repetition makes a stored
    # one very long.
    fields = (",".join(dict.fromkeys(field.split(","))) for field in text.split())
    try:
        times = CronSim(NICKNAMES.get(text) or " ".join(fields), after.astimezone(_zone(zone)))
    except CronSimError as error:
        raise ValueError(str(error)) from error
    return (due.astimezone(after.tzinfo) for due in times)


def _zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo

    # For an unknown name, zoneinfo imports each of its parts as a package, recursively.
    if len(name) > _LONGEST_ZONE:
        raise ValueError(f"there is no time zone with over {_LONGEST_ZONE} characters")
    try:
        return ZoneInfo(name)
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"there is no time zone {name!r}") from error


def tasks_in_progress(view: View, service: Service) -> list[Task]:
    """Return the tasks that keep a cron job's next run from starting.

    A global job's task on a down node has no successor, and must not block the others.
    """
    return [
        task
        for task in view.tasks_of_service(service.id)
        if task.wanted and not task.ended and task.job_iteration == iteration_of(service)
        if task.slot or not is_on_down_node(view, task)
    ]

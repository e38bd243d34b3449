"""Detects timestamps written by a clock that was ahead of this leader's. Pure."""

from datetime import datetime, timedelta

from shoal.model.objects import EPOCH, Task

TOLERATED = timedelta(seconds=2)
"""A smaller clock skew only lengthens a wait by that much."""
_CORRECTION = timedelta(hours=3)
"""As in cron, a schedule waits for a clock that is set back by less, and so repeats no run."""


def is_before_correction(recorded: datetime, now: datetime) -> bool:
    """Whether a past event's timestamp is too far ahead to base a schedule on."""
    return recorded > now + _CORRECTION


def is_in_future(recorded: datetime, now: datetime) -> bool:
    """Whether a past event's timestamp is too far ahead to base a timeout on."""
    return recorded > now + TOLERATED


def last_change_of(task: Task, now: datetime) -> datetime:
    """Return when a task or its status last changed, even if its node's clock is wrong."""
    times = (task.updated_at, task.status.timestamp)
    return max((time for time in times if not is_in_future(time, now)), default=EPOCH)

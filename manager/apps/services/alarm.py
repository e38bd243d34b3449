"""The time of one decision, and the next time at which it could differ. Pure."""

from datetime import datetime, timedelta

from manager.state.view import View
from shoal.model.objects import EPOCH

NEW_LEADER_WAIT = timedelta(seconds=15)
"""No timeout expires this soon after a change of leader: the nodes must report first."""


class Alarm:
    """Compares times with `now`. `wake_at` is the earliest one that was not reached yet."""

    def __init__(self, view: View, now: datetime, taken_over_at: datetime = EPOCH) -> None:
        self._view = view
        self._taken_over_at = taken_over_at
        self.now = now
        self.wake_at: datetime | None = None

    def reached(self, time: datetime) -> bool:
        if time > self.now:
            self.wake_at = min(time, self.wake_at or time)
        return time <= self.now

    def expired(self, since: datetime, limit: timedelta) -> bool:
        return self.reached(self.end_of(since, limit))

    def end_of(self, since: datetime, limit: timedelta) -> datetime:
        """Return when a timeout expires. The leader's stalls do not count."""
        end = since + limit + self._view.stalled_since(since)
        return max(end, self._taken_over_at + NEW_LEADER_WAIT)

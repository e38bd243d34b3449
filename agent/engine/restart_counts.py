"""Counts, per service, the tasks that exited unexpectedly and are replaced or restarted."""

from collections.abc import Collection

from shoal.common.clock import monotonic
from shoal.model.assignment import AssignedTask
from shoal.model.states import RestartCondition

_KEPT_SECONDS = 3600.0


class RestartCounts:
    """The counts since the agent started."""

    def __init__(self) -> None:
        self._counts: dict[str, tuple[int, float]] = {}  # with the time of the last restart

    def task_ended(self, task: AssignedTask, *, failed: bool) -> None:
        condition = task.restart_condition
        if condition == RestartCondition.ANY or (failed and condition != RestartCondition.NONE):
            count, _ = self._counts.get(task.service_name, (0, 0))
            self._counts[task.service_name] = count + 1, monotonic()

    def read(self, present: Collection[str]) -> dict[str, int]:
        """Return the counts of services that are on this host or recently left it."""
        since = monotonic() - _KEPT_SECONDS
        self._counts = {
            name: (count, at)
            for name, (count, at) in self._counts.items()
            if name in present or at > since
        }
        counts = {name: count for name, (count, _) in self._counts.items()}
        return dict.fromkeys(present, 0) | counts

"""Notices processes that the kernel kills for lack of memory in tasks that keep running."""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from agent.engine.container import Container
from shoal.common.clock import monotonic
from shoal.model.api.host_usage import OOM_KILL_SECONDS, TaskOomKills


def kills_on_host() -> int | None:
    """Return the kernel's count of OOM kills in all cgroups; None if it is hidden."""
    with suppress(OSError):
        _, found, rest = Path("/proc/vmstat").read_text().partition("\noom_kill ")
        if found:
            return int(rest.split(maxsplit=1)[0])
    return None


class OomKills:
    """Dates the increases of each task's counter. Reads them only when the host's has changed.

    Args:
        count: returns the kills in a container's cgroup, by its ID.
    """

    def __init__(
        self, count: Callable[[str], int], total: Callable[[], int | None] = kills_on_host
    ) -> None:
        self._count = count
        self._read_total = total
        self._total: int | None = None
        self._counts: dict[str, int] | None = None
        self._recent: list[tuple[float, str, int]] = []  # (time, task, kills)

    def read(self, running: Iterable[Container]) -> tuple[TaskOomKills, ...]:
        """Return the recent kills of the tasks that still run."""
        tasks = {c.record.owner: c.id for c in running if c.record.owner}
        now, total, before = monotonic(), self._read_total(), self._counts
        if total is None or total != self._total:
            self._counts = {task: self._count(container) for task, container in tasks.items()}
            self._total = total
            # At the agent's start, the counters may be days old.
            for task, count in self._counts.items() if before is not None else ():
                if (new := count - (before or {}).get(task, 0)) > 0:
                    self._recent.append((now, task, new))
        self._recent = [entry for entry in self._recent if now - entry[0] < OOM_KILL_SECONDS]
        sums = Counter[str]()
        for _, task, kills in self._recent:
            sums[task] += kills
        return tuple(TaskOomKills(task=task, kills=sums[task]) for task in tasks if sums[task])

"""Tells a stuck Traefik from one that is only short of CPU time.

A replacement would be just as slow, and nothing would serve until it has started.
"""

import os
from contextlib import suppress

from shoal.common.linux.process_files import MAJOR_FAULTS, process_file, stat_fields

STUCK_SECONDS = 20
"""Kill Traefik if a reload stalls this long, since stopping tasks wait for it."""
STARVED_SECONDS = 180
"""The limit including waits for a CPU, because a busy Traefik can be stuck too."""


class ReloadTimer:
    """Times a reload or request in ticks of a second, so that a host's pause does not count.

    `pids`: the processes whose work it needs.
    """

    def __init__(self, *pids: int) -> None:
        self._waits_before = {pid: _seconds_waited_for_cpu(pid) for pid in pids}
        self._seconds = self._paging_seconds = 0
        self._faults = self._major_faults()

    def tick(self) -> None:
        self._seconds += 1
        before, self._faults = self._faults, self._major_faults()
        self._paging_seconds += self._faults != before

    def has_idled(self, seconds: float) -> bool:
        """Whether so much time has passed without a wait for a CPU or for swap."""
        return self._seconds - self._paging_seconds > seconds + self._longest_wait()

    def is_stuck(self) -> bool:
        """Whether the reload has taken too long, not counting the waits for a CPU."""
        return self._seconds > STARVED_SECONDS or self.has_idled(STUCK_SECONDS)

    def _longest_wait(self) -> float:
        waits = (_seconds_waited_for_cpu(pid) - old for pid, old in self._waits_before.items())
        return max(0, *waits)

    def _major_faults(self) -> list[list[str]]:
        return [stat_fields(pid)[MAJOR_FAULTS:][:1] for pid in self._waits_before]


def _seconds_waited_for_cpu(pid: int) -> float:
    """Return the sum over a process's threads; 0 if the kernel does not record it."""
    nanoseconds = 0
    with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
        for thread in os.listdir(f"/proc/{pid}/task"):
            if fields := process_file(pid, f"task/{thread}/schedstat").split():
                nanoseconds += int(fields[1])
    return nanoseconds / 1e9

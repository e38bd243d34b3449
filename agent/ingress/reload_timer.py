"""Tells a stuck Traefik from one that is only short of CPU time.

A replacement would be just as slow, and nothing would serve until it has started.
"""

import os
from contextlib import suppress

from shoal.common.linux.process_files import process_file

STUCK_SECONDS = 20
"""Kill Traefik if a reload stalls this long, since stopping tasks wait for it."""
STARVED_SECONDS = 180
"""The limit including waits for a CPU, because a busy Traefik can be stuck too."""


class ReloadTimer:
    """Times one reload in ticks of a second, so that a pause of the host does not count.

    `pids`: the processes whose work the reload needs.
    """

    def __init__(self, *pids: int) -> None:
        self._waits_before = {pid: _seconds_waited_for_cpu(pid) for pid in pids}
        self._seconds = 0

    def tick(self) -> None:
        self._seconds += 1

    def is_stuck(self) -> bool:
        """Whether the reload has taken too long, not counting the waits for a CPU."""
        waits = (_seconds_waited_for_cpu(pid) - old for pid, old in self._waits_before.items())
        return self._seconds > min(STUCK_SECONDS + max(0, *waits), STARVED_SECONDS)


def _seconds_waited_for_cpu(pid: int) -> float:
    """Return the sum over a process's threads; 0 if the kernel does not record it."""
    nanoseconds = 0
    with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
        for thread in os.listdir(f"/proc/{pid}/task"):
            if fields := process_file(pid, f"task/{thread}/schedstat").split():
                nanoseconds += int(fields[1])
    return nanoseconds / 1e9

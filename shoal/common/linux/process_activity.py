"""Tells whether processes work, from their counters in /proc. Blocking.

A program that only waits still runs timers, prints status lines and renews locks. So only
activity above such noise counts.
"""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from shoal.common.linux.process_files import SYSTEM_TIME, USER_TIME, process_file

_LEAST_SHARE_OF_A_CORE, _LEAST_CPU_SECONDS = 0.02, 0.02
_LEAST_BYTES = 16 << 10
_WRITTEN_STEP = 1 << 20
_DISK = ("read_bytes", "write_bytes")


class Usage(NamedTuple):
    """What a process has used since its start."""

    cpu_seconds: float
    io_bytes: int


Usages = Mapping[str, Usage]
"""By the directory below /proc, or by any other name that is unique."""


def process_usages(pids: Iterable[int], *, is_server: bool = False) -> Usages:
    """Return the usage of processes and of their descendants.

    Reads from the page cache, pipes and network shares count too, except for a server: it reads
    that much for each health check.
    """
    counters = _DISK if is_server else (*_DISK, "rchar")
    found: dict[str, Usage] = {}
    left = list(map(str, pids))
    while left:
        if (pid := left.pop()) not in found and (usage := _usage(pid, counters)):
            found[pid] = usage
            left += _children(pid)
    return found


def _children(pid: str) -> list[str]:
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:  # it has exited
        return []
    return [child for t in threads for child in process_file(pid, f"task/{t}/children").split()]


def thread_usages(threads: Iterable[int]) -> Usages:
    """Return the usage of threads of this process, given by their native IDs."""
    directories = (f"self/task/{thread}" for thread in threads)
    return {at: usage for at in directories if (usage := _usage(at, (*_DISK, "rchar")))}


def written_pages() -> Usages:
    """Return what the kernel has written back. It does so in its own threads, for all disks."""
    with suppress(OSError):
        for line in Path("/proc/vmstat").read_text().splitlines():
            if line.startswith("nr_written "):
                return {
                    "writeback": Usage(0, int(line.split()[1]) * os.sysconf("SC_PAGE_SIZE"))
                }
    return {}


def bytes_written(pid: int) -> int:
    """Return about how much a process has written, in steps that its messages do not reach."""
    written = _io_counters(str(pid)).get("wchar", 0)
    return written - written % _WRITTEN_STEP


def _io_counters(directory: str) -> dict[str, int]:
    lines = (line.partition(": ") for line in process_file(directory, "io").splitlines())
    return {name: int(value) for name, _, value in lines}


def _usage(directory: str, counters: Iterable[str]) -> Usage | None:
    if not (stat := process_file(directory, "stat").rpartition(")")[2].split()):
        return None
    io = _io_counters(directory)
    ticks = int(stat[USER_TIME]) + int(stat[SYSTEM_TIME])
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), sum(io.get(name, 0) for name in counters))


class ActivityProbe:
    """Compares each sample of usages with the one before."""

    def __init__(self) -> None:
        self._before: Usages = {}
        self._has_computed = False

    def shows_work(self, usages: Usages, seconds: float) -> bool:
        """Whether there was work in the `seconds` since the last sample.

        The processor must be in use twice in a row, because an idle Go program collects its
        garbage every two minutes.
        """
        pairs = [(self._before[key], usages[key]) for key in usages.keys() & self._before]
        cpu = sum(after.cpu_seconds - before.cpu_seconds for before, after in pairs)
        io = sum(after.io_bytes - before.io_bytes for before, after in pairs)
        had_computed = self._has_computed
        self._before = usages
        self._has_computed = cpu > max(seconds * _LEAST_SHARE_OF_A_CORE, _LEAST_CPU_SECONDS)
        return io >= _LEAST_BYTES or (had_computed and self._has_computed)

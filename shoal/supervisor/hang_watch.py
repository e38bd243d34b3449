"""Tells a child that hangs from one that is slow. The rule is the same for agent and manager.

A child hangs if its event loop stands still although the host would let it run. So time counts
while it is stopped, sleeps or computes, but not while it waits for a processor, for swapped
memory or for its log, nor while the supervisor is held up too.
"""

import os
import select
from typing import NamedTuple

from shoal.common.aio.pulse import Pulse
from shoal.common.clock import monotonic
from shoal.common.linux.process_files import (
    MAJOR_FAULTS,
    STATE,
    SYSTEM_TIME,
    USER_TIME,
    stat_fields,
)

CHECK_SECONDS = 5.0
HUNG_SECONDS = 35.0
"""Counted from the first check that finds no new beat."""
_DISK_WEIGHT = 1 / 17
"""A single wait for a disk or a share becomes a hang after ten minutes."""
_STOPPED, _RUNNABLE, _ON_DISK = ("T", "t"), "R", "D"
_LOG_DESCRIPTOR = 2


class Activity(NamedTuple):
    """What a process does at one moment.

    Attributes:
        states: the kernel's letter for each thread, the main thread's first.
    """

    states: str
    cpu_seconds: float = 0.0
    major_faults: int = 0
    is_log_blocked: bool = False


def hung_seconds(before: Activity, now: Activity, seconds: float) -> float:
    """Return how many of the `seconds` between two checks without a beat count as a hang."""
    computed = min(now.cpu_seconds - before.cpu_seconds, seconds)
    if now.states.startswith(_STOPPED):
        return computed or seconds  # `cpulimit` throttles by stopping a process often
    if now.is_log_blocked or now.major_faults != before.major_faults:
        return 0.0
    if _ON_DISK in now.states:
        return seconds * _DISK_WEIGHT
    return computed if _RUNNABLE in now.states else seconds


def read_activity(pid: int) -> Activity | None:
    """Return None if /proc cannot be read now."""
    try:
        threads = [int(name) for name in os.listdir(f"/proc/{pid}/task")]
        log = select.poll()
        log.register(_LOG_DESCRIPTOR, select.POLLOUT)  # the children share it
        is_log_blocked = not log.poll(0)
    except OSError:
        return None
    if not (fields := stat_fields(pid)):
        return None
    others = (stat_fields(thread) for thread in threads if thread != pid)
    ticks = int(fields[USER_TIME]) + int(fields[SYSTEM_TIME])
    return Activity(
        states=fields[STATE] + "".join(other[STATE] for other in others if other),
        cpu_seconds=ticks / os.sysconf("SC_CLK_TCK"),
        major_faults=int(fields[MAJOR_FAULTS]),
        is_log_blocked=is_log_blocked,
    )


class HangWatch:
    """Watches one process. Call `check` at `deadline`.

    Until the process's first beat, only being stopped counts: a start may wait for long.

    Attributes:
        seconds: for how long the process has hung.
    """

    def __init__(self, pid: int, pulse: Pulse) -> None:
        self.seconds = 0.0
        self._pid, self._pulse = pid, pulse
        self._count = 0
        self._activity: Activity | None = None
        self._set_deadline()

    @property
    def is_beating(self) -> bool:
        """Whether the last check found nothing wrong."""
        return self._activity is None

    @property
    def cause(self) -> str:
        """What the process did at the last check, for users."""
        states = self._activity.states if self._activity else ""
        if states.startswith(_STOPPED):
            return "it was stopped by a signal or a debugger"
        if _ON_DISK in states:
            return "it waited for a disk or a network share"
        return "its event loop was blocked"

    def check(self) -> None:
        """Update `seconds`. However late a check is, it adds at most `CHECK_SECONDS`."""
        self._set_deadline()
        count_before, self._count = self._count, self._pulse.count
        if self._count != count_before:
            self.seconds, self._activity = 0.0, None
        elif (now := read_activity(self._pid)) is None:
            return
        elif not self._count and not now.states.startswith(_STOPPED):
            self.seconds, self._activity = 0.0, None
        else:
            if self._activity is not None:
                self.seconds += hung_seconds(self._activity, now, CHECK_SECONDS)
            self._activity = now

    def _set_deadline(self) -> None:
        self.deadline = monotonic() + CHECK_SECONDS

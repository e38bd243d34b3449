"""Read processor time more exactly than the 10 ms of `/proc/PID/stat`."""

import os
import time
from pathlib import Path

_SCHEDULER_CLOCK = 2


def process_seconds(pid: int) -> float:
    """Return the processor time of a process, with that of its ended threads."""
    return time.clock_gettime(~pid << 3 | _SCHEDULER_CLOCK)  # as `clock_getcpuclockid` does


def machine_seconds() -> float:
    """Return the time for which the machine's processors were busy, added up."""
    words = Path("/proc/stat").read_text().split(maxsplit=8)
    user, nice, system, _idle, _waiting, irq, softirq = map(int, words[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")

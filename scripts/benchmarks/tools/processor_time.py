"""Read the processor time of a process and of the machine."""

import os
import time
from pathlib import Path

_SCHEDULER_CLOCK = 2
_TICKS = os.sysconf("SC_CLK_TCK")


def processor_seconds(pid: int, *, children: bool = False) -> float:
    """Return the processor time of a process; `children` adds that of its ended children.

    Only the children's time comes from `/proc`, which counts in steps of 10 ms.
    """
    own = time.clock_gettime(~pid << 3 | _SCHEDULER_CLOCK)  # as `clock_getcpuclockid` does
    if not children:
        return own
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return own + sum(map(int, fields[13:15])) / _TICKS


def machine_seconds() -> float:
    """Return the time for which the machine's processors were busy, added up."""
    words = Path("/proc/stat").read_text().split(maxsplit=8)
    user, nice, system, _idle, _waiting, irq, softirq = map(int, words[1:8])
    return (user + nice + system + irq + softirq) / _TICKS

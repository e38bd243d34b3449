"""Read a process's state from /proc/PID/stat."""

from pathlib import Path

STATE, PARENT, START_TIME = 0, 1, 19
"""Indexes in the result of `stat_fields`."""


def stat_fields(pid: int) -> list[str]:
    """Return the fields from the third on; empty if the process is gone."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return []
    # The process name, in brackets, may itself contain spaces and brackets.
    return text.rpartition(")")[2].split()

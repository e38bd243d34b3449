"""Read the files in /proc/PID of a process that may exit at any time."""

import os

STATE, PARENT, MAJOR_FAULTS, USER_TIME, SYSTEM_TIME, START_TIME = 0, 1, 9, 11, 12, 19
"""Indexes in the result of `stat_fields`."""


def process_file(pid: int | str, name: str) -> str:
    """Read a file of /proc/PID; return "" if the process has exited or is hidden."""
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def stat_fields(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat from the third on; empty if the process is gone."""
    # The process name, in brackets, may itself contain spaces and brackets.
    return process_file(pid, "stat").rpartition(")")[2].split()

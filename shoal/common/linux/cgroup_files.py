"""Reads the files of a cgroup. Those of a missing or disabled controller count as empty."""

import os
from pathlib import Path


def read_control(file: Path | str) -> str:
    try:
        fd = os.open(file, os.O_RDONLY)  # `open` would add three system calls
        try:
            content = b""
            while data := os.read(fd, 8192):
                content += data
        finally:
            os.close(fd)
    except OSError:
        return ""
    return content.decode()


def read_counters(file: Path | str) -> dict[str, int]:
    """Return the numbers of a file whose lines are `NAME NUMBER`."""
    pairs = (line.split() for line in read_control(file).splitlines())
    return {words[0]: int(words[1]) for words in pairs if len(words) == 2}

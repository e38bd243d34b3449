"""Reads the files of a cgroup. Those of a missing or disabled controller count as empty."""

from pathlib import Path


def read_control(file: Path) -> str:
    try:
        with open(file, "rb", buffering=0) as raw:  # a third of the time of `read_text`
            return raw.read().decode()
    except OSError:
        return ""


def read_counters(file: Path) -> dict[str, int]:
    """Return the numbers of a file whose lines are `NAME NUMBER`."""
    pairs = (line.split() for line in read_control(file).splitlines())
    return {words[0]: int(words[1]) for words in pairs if len(words) == 2}

"""The layout of archived logs: one directory `HOUR/CREATED-KEPT-SIZE-TASK` each. Blocking.

The name has everything that limits need, so there is no index that a crash could
damage. Finding the oldest logs lists only their hour, however many logs a crash loop has left.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from shoal.model.logs.search import TaskOwner

OWNER = "owner.json"
"""The file with the `TaskOwner` of an app's task."""
_NAME = re.compile(r"(\d+)-(\d+)-(\d+)-(.+)")


class ArchivedLog(msgspec.Struct, frozen=True, gc=False):
    """One task's archived log, spanning the Unix times `created_at` to `kept_at`."""

    created_at: int
    kept_at: int
    size: int
    task: str

    @property
    def service(self) -> str:
        return self.task.partition(".")[0]

    def path(self, archive: Path) -> Path:
        name = f"{self.created_at}-{self.kept_at}-{self.size}-{self.task}"
        return archive / str(self.kept_at // 3600) / name

    def owner(self, archive: Path) -> TaskOwner:
        """Return whose task it was. Without a readable file, only its name selects it."""
        try:
            return msgspec.json.decode(
                (self.path(archive) / OWNER).read_bytes(), type=TaskOwner
            )
        except OSError, ValueError, msgspec.DecodeError:
            return TaskOwner()


def archived_logs(archive: Path) -> Iterator[ArchivedLog]:
    for hour in hours(archive):
        yield from logs_of_hour(hour)


def hours(archive: Path) -> list[Path]:
    """Return the archive's hourly directories, oldest first."""
    return [archive / name for name in sorted(filter(str.isdecimal, _names(archive)), key=int)]


def logs_of_hour(hour: Path) -> Iterator[ArchivedLog]:
    for found in filter(None, map(_NAME.fullmatch, _names(hour))):
        yield ArchivedLog(int(found[1]), int(found[2]), int(found[3]), found[4])


def _names(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []

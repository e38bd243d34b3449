"""The file beside a volume's `_data` that has its `Users`. Blocking.

Inside a replicated volume it is part of the file system, so it follows a failover.

COMPAT(stored 0.5): A volume from before 0.6 lacks the file.
"""

import os
from pathlib import Path

from shoal.common.linux.checked_reads import delete_damaged, is_damage
from shoal.common.linux.synced_files import replace_file
from shoal.model.services.dockerenv import Users, after_replacement, format_users, parse_users

_NAME = "dockerenv-users"
_MAX_BYTES = 1 << 16


def create(files: Path) -> None:
    """Mark the volume with the directory `files` as unused. The caller syncs its parent."""
    files.with_name(_NAME).touch()


def read(files: Path) -> Users | None:
    """Return None if the volume has no such file.

    A damaged one names nobody, so that each service gets its own default.
    """
    try:
        with open(files.with_name(_NAME), "rb", opener=_open_existing) as file:
            return parse_users(file.read(_MAX_BYTES).decode(errors="replace"))
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        if not is_damage(error):
            raise
        return {}


def add(files: Path, users: Users) -> None:
    """Append users. A start waits for no sync: the next one adds what a power cut has lost."""
    with open(files.with_name(_NAME), "ab", opener=_open_existing) as file:
        file.write(f" {format_users(users)} ".encode())


def take_over(files: Path, incoming: Users | None) -> None:
    """Record that the volume now has another's files. The caller syncs the file system."""
    file, users = files.with_name(_NAME), after_replacement(read(files), incoming)
    if users is None or file.is_dir():
        delete_damaged(file)
    if users is not None:
        replace_file(file, format_users(users).encode())


def _open_existing(path: str, flags: int) -> int:
    return os.open(path, flags & ~os.O_CREAT | os.O_NONBLOCK)

"""Persists which processes run besides the agent, and writes the pid file.

After a restart or a power cut, `<state>/roles.json` tells the supervisor to start manager and
etcd again. `<run>/pids.json` is for `shoal sandbox` and tests. Both files are replaced
atomically. Disk space for the next `roles.json` is reserved, so that a manager can leave the
cluster even if the disk is full.
"""

import contextlib
from pathlib import Path

import msgspec
import structlog

from shoal.common.host.supervisor_messages import Pids
from shoal.common.linux.checked_reads import (
    DamagedFile,
    delete_damaged,
    read_checked,
    read_json,
)
from shoal.common.linux.synced_files import replace_file, staged_file

_log = structlog.get_logger("shoal.supervisor")
_BLOCK_BYTES = 4096


class EtcdCommand(msgspec.Struct, frozen=True):
    """etcd's command line, program first, and additional environment variables."""

    argv: tuple[str, ...]
    env: dict[str, str] = {}


class DesiredProcesses(msgspec.Struct, frozen=True):
    """The processes to run besides the agent; by default none, as on a worker."""

    manager: bool = False
    etcd: EtcdCommand | None = None


def load_desired_processes(path: Path) -> DesiredProcesses:
    """Load the record, or the default if it is missing or damaged.

    Nothing is lost then: the agent starts the manager if its certificate has that role, and the
    manager starts etcd.
    """
    try:
        return read_json(path, DesiredProcesses)
    except FileNotFoundError:
        return DesiredProcesses()
    except DamagedFile as damage:
        _log.warning("damaged file is rebuilt", path=str(path), reason=damage.cause)
        with contextlib.suppress(OSError):  # then it is replaced when the disk is writable
            delete_damaged(path)
        return DesiredProcesses()


def save_desired_processes(path: Path, desired: DesiredProcesses) -> None:
    """Save the record; it is durable when this returns."""
    replace_file(path, msgspec.json.encode(desired).ljust(_BLOCK_BYTES))
    reserve_disk_space(path)


def reserve_disk_space(path: Path) -> None:
    """Preallocate the file's next version, if the disk has room."""
    staged = staged_file(path)
    with contextlib.suppress(OSError):
        try:
            read_checked(staged, bytes)
        except DamagedFile:
            delete_damaged(staged)
    with contextlib.suppress(OSError):
        staged.write_bytes(bytes(_BLOCK_BYTES))


def save_pids(path: Path, pids: Pids) -> None:
    replace_file(path, msgspec.json.encode(pids), sync="none")

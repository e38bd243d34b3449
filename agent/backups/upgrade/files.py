"""Reads a PostgreSQL data directory that no server uses. Blocking; follows no symbolic link."""

import os
import stat
import sys
from pathlib import Path

from agent.backups.databases.detection import below, data_directories
from agent.backups.databases.postgres import STANDBY_FILES
from agent.disk.tree_sizes import copy_size
from shoal.common.linux.disk_space import room_of
from shoal.model.apps.data_upgrades import MajorFiles
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.room import Comparison, CopySize, compare

WAY_TO_ROOM = (
    "Free some space there, or have an admin move the volume to a node with more room with"
    " `shoal volume move`, and try again"
)
_EMPTY_DATABASE_BYTES = 32 * 10**6
"""Three catalogs and one segment of the write-ahead log."""
_CONTROL_BYTES = 8192


def has_files(volume: Path, files: MajorFiles) -> bool:
    return _read(volume, files.directory, "PG_VERSION").strip() == files.major.encode()


def control_file(volume: Path, files: MajorFiles) -> bytes:
    """Return `pg_control`, which a server rewrites whenever it starts."""
    return _read(volume, os.path.join(files.directory, "global"), "pg_control")


def system_identifier(volume: Path, files: MajorFiles) -> int:
    return int.from_bytes(control_file(volume, files)[:8], sys.byteorder, signed=True)


def check_upgradable(volume: Path, files: MajorFiles) -> None:
    """Refuse a database for which a copy of this volume and a dump are not enough."""
    found = data_directories(volume, (files.directory,))
    if others := [d.path or "." for d in found if d.path != files.directory]:
        raise FailedPrecondition(
            f"the volume has another database in its directory {others[0]}: move that out of"
            " the volume first"
        )
    with below(volume, files.directory) as directory, os.scandir(directory) as entries:
        is_link = {entry.name: entry.is_symlink() for entry in entries}
    if STANDBY_FILES.intersection(is_link):
        raise FailedPrecondition(
            "the database is a standby: upgrade its primary, and then give this service a"
            " volume with a new name, so that it copies the primary again"
        )
    with below(volume, os.path.join(files.directory, "pg_tblspc")) as directory:
        has_tablespaces = bool(os.listdir(directory))
    if has_tablespaces or is_link.get("pg_wal") or is_link.get("pg_xlog"):
        raise FailedPrecondition(
            "the database has tablespaces or its write-ahead log outside of its directory:"
            " save the output of pg_dumpall, deploy the new image with new volumes, and load"
            " the dump with psql"
        )


def compare_room(volume: Path, name: str) -> Comparison:
    """Compare the room for the converted data, which may be much smaller than the present."""
    present = copy_size(volume)
    size = CopySize(expected=present.expected, least=min(present.least, _EMPTY_DATABASE_BYTES))
    return compare(f"a second copy of volume {name}", size, "", room_of(volume))


def _read(volume: Path, path: str, name: str) -> bytes:
    try:
        with below(volume, path) as directory:
            if not stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode):
                return b""
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            with open(os.open(name, flags, dir_fd=directory), "rb") as file:
                return file.read(_CONTROL_BYTES)
    except FileNotFoundError, NotADirectoryError:
        return b""

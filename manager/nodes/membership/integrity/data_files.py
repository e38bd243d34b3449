"""Proves from etcd's files that it cannot start with them. Blocking.

An etcd also crashes on a full disk, a taken port, or data of a later version. Its files pass
this check then.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from manager.nodes.membership.integrity.database_file import applied_index
from manager.nodes.membership.integrity.log_files import LogScan, is_valid_snapshot
from shoal.common.linux.checked_reads import DamagedFile, is_damage
from shoal.common.linux.listings import matching

_NUMBERED = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})")


def find_damage(data: Path, acknowledged: int = 0) -> DamagedFile | None:
    """Return the damage in etcd's data directory, if there is any.

    `acknowledged` is a Raft entry that the member has told the leader it has on disk.

    Raises:
        OSError: a file vanished meanwhile, or this process lacks memory or descriptors.
    """
    try:
        _check(data / "member" / "wal", data / "member" / "snap", acknowledged)
    except DamagedFile as damage:
        return damage
    return None


def _check(wal: Path, snap: Path, acknowledged: int) -> None:
    database, applied = snap / "db", 0
    if os.path.lexists(database):
        with _opened(database) as file:
            applied = applied_index(file)
    if not (logs := _numbered(wal, "wal")):
        raise DamagedFile(wal, "the write-ahead log is missing")
    log = LogScan()
    for path in logs:
        with _opened(path) as file:
            log.read(file, is_last=path == logs[-1])
    snapshot = _newest_snapshot(snap, log)
    if log.resumed > snapshot + 1:
        raise DamagedFile(
            snap, f"neither a snapshot nor the log has the entries before {log.resumed}"
        )
    if (known := max(applied, log.commit, acknowledged)) > (last := max(log.last, snapshot)):
        raise DamagedFile(logs[-1], f"it ends at entry {last}, but it had {known}")
    if applied < snapshot and not (snap / f"{snapshot:016x}.snap.db").exists():
        state = f"it ends at entry {applied}" if database.exists() else "it is missing"
        raise DamagedFile(database, f"{state}, and the log continues from entry {snapshot}")


def _newest_snapshot(snap: Path, log: LogScan) -> int:
    """Return the index of the snapshot from which etcd would start; 0 without one."""
    usable = [0]
    for path in _numbered(snap, "snap"):
        index = int(path.stem.partition("-")[2], 16)
        if index in log.snapshots and index <= log.commit:
            with _opened(path) as file:
                usable += [index] if is_valid_snapshot(file.read()) else []
    return max(usable)


def _numbered(directory: Path, suffix: str) -> list[Path]:
    return sorted(p for p in matching(directory, f"*.{suffix}") if _NUMBERED.fullmatch(p.stem))


@contextmanager
def _opened(path: Path) -> Iterator[BinaryIO]:
    """Open a file, and turn the errors that it is to blame for into `DamagedFile`."""
    try:
        if os.path.lexists(path) and not path.is_file():
            raise DamagedFile(path, "it is not a regular file")
        with path.open("rb") as file:
            yield file
    except ValueError as error:
        raise DamagedFile(path, str(error)) from error
    except OSError as error:
        if not is_damage(error):
            raise
        raise DamagedFile(path, f"it cannot be read ({error.strerror})") from error

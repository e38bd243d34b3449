"""Refuses to write to the schedule's directory if its disk or share is not there."""

import os
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

import structlog

from manager.backup.storage.known_directories import known_directories, last_writer
from manager.backup.storage.marks import ensure_mark, how_to_accept, read_mark
from manager.backup.storage_names import storage_name
from manager.state.view import View
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.backup.file_names import prefix_of, times_of
from shoal.common.backup.storage import Storage
from shoal.common.linux.mountinfo import mounts, unescaped_path
from shoal.model.backups.known_directories import KnownDirectory
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Destination, is_s3_url
from shoal.model.errors import FailedPrecondition
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

MARK = ".shoal/id"
"""In a hidden folder, so that scripts which list the files find only backups."""
_FSTAB = Path("/etc/fstab")
_OF_THE_SYSTEM = {"/", "/home", "/opt", "/root", "/run", "/tmp", "/usr", "/var", "/var/lib"}  # noqa: S108
"""Whether these are mount points says only how a host was partitioned."""


async def check_directory(
    view: View, host: str, destination: Destination, storage: Storage, now: datetime
) -> None:
    """Raise unless this is the directory of the earlier backups, or a new leader's own.

    A bucket needs no check: a write to a missing one fails.
    """
    schedule, location = view.keyed(BackupSchedule, SCHEDULED), destination.location
    if schedule is None or is_s3_url(location):
        return
    known, writer = known_directories(view, schedule), last_writer(view, schedule, now)
    is_scheduled = storage_name(destination) == storage_name(schedule.spec.destination)
    if not is_scheduled or not (known or writer):
        return
    mark = await read_mark(storage, MARK)
    if mark and any(directory.mark == mark for directory in known.values()):
        return
    if known:
        earlier = [known[host]] if host in known else known.values()
        needed = {directory.mount_point for directory in earlier} - {""}
    else:  # COMPAT(stored 0.6): Releases up to 0.6 have noted no mount point.
        needed = await run_in_dedicated_thread(partial(_in_fstab, location))
    mounted = await run_in_dedicated_thread(partial(_mounted_above, location))
    if needed and max(needed, key=len) not in mounted:
        detail = f"{max(needed, key=len)} is not mounted on {host}: mount it"
        cause = Why.DESTINATION_NOT_MOUNTED(location, f"{detail}. {how_to_accept(location)}")
        raise FailedPrecondition(cause.text)
    if (host in known or host == writer) and not await _has_backups(view, storage):
        advice = f"check that its disk or share is mounted. {how_to_accept(location)}"
        raise FailedPrecondition(Why.DESTINATION_EMPTIED(f"{location} on {host}", advice).text)


async def mark_directory(storage: Storage, location: str) -> KnownDirectory:
    """Return how to recognize a directory. A full one stays without a mark for now."""
    try:
        mark = await ensure_mark(storage, MARK)
    except FailedPrecondition as error:
        _log.warning("backup directory not marked", reason=str(error))
        mark = await read_mark(storage, MARK)
    mounted = await run_in_dedicated_thread(partial(_mounted_above, location))
    return KnownDirectory(mark=mark, mount_point=max(mounted, key=len, default=""))


async def _has_backups(view: View, storage: Storage) -> bool:
    if (cluster := view.cluster()) is None:
        return False
    try:
        return bool(times_of(cluster.id, await storage.names(prefix_of(cluster.id))))
    except FailedPrecondition as error:
        if isinstance(error.__cause__, FileNotFoundError):
            return False
        raise


def _mounted_above(location: str) -> set[str]:
    """An automount point is there also while its share is not."""
    return _above(location, (m.mount_point for m in mounts() if m.filesystem != "autofs"))


def _in_fstab(location: str) -> set[str]:
    lines: list[str] = []
    with suppress(FileNotFoundError):
        lines = _FSTAB.read_text(errors="replace").splitlines()
    rows = (line.split() for line in lines if not line.lstrip().startswith("#"))
    return _above(location, (unescaped_path(row[1]) for row in rows if len(row) > 1))


def _above(location: str, mount_points: Iterable[Path]) -> set[str]:
    path = Path(os.path.realpath(location))
    return {str(point) for point in mount_points if path.is_relative_to(point)} - _OF_THE_SYSTEM

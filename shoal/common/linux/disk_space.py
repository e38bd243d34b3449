"""When a disk counts as full, the room that is left until then, and the warning for it."""

import os
from pathlib import Path

from msgspec.structs import replace

from shoal.common.linux.mountinfo import mount_at
from shoal.model.volumes.room import DiskRoom

_FULL_FRACTION = 0.01
_FULL_BYTES = 200 * 10**6
_COMPRESSING = frozenset({"bcachefs", "btrfs", "f2fs", "zfs"})
_SHARING = frozenset({"bcachefs", "btrfs", "xfs", "zfs"})
ADVICE = "delete unused images; `shoal df` or `docker system df` shows what else uses space"


def is_full(free: int, total: int) -> bool:
    """Whether so few bytes are free that the disk counts as full."""
    return free < _reserve_of(total)


def _reserve_of(total: int) -> int:
    return int(min(total * _FULL_FRACTION, _FULL_BYTES))


def room_in(found: os.statvfs_result, reserve: int = 0) -> DiskRoom:
    """Return what a copy may take until the disk is full, or has `reserve` bytes left."""
    spare_files = max(found.f_favail - int(found.f_files * _FULL_FRACTION), 0)
    return DiskRoom(
        free=found.f_bavail * found.f_frsize,
        reserve=max(_reserve_of(found.f_blocks * found.f_frsize), reserve),
        usable_files=spare_files if found.f_files else None,
    )


def room_of(directory: Path, reserve: int = 0) -> DiskRoom:
    """Like `room_in`, for the disk of a directory that need not exist yet. Blocking."""
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    room = room_in(os.statvfs(existing), reserve)
    return replace(room, may_compress=_kind_of(existing) in _COMPRESSING)


def may_share_blocks(directory: Path) -> bool:
    """Whether a copy within a directory's file system may take no room at all. Blocking."""
    return _kind_of(directory) in _SHARING


def _kind_of(directory: Path) -> str:
    mount = mount_at(file_system_of(directory))
    return mount.filesystem if mount is not None else ""


def file_system_of(directory: Path) -> Path:
    """Return the mount point of the file system that holds a directory."""
    real = Path(os.path.realpath(directory))
    return next(filter(os.path.ismount, (real, *real.parents)), Path("/"))


def exhausted_part(found: os.statvfs_result) -> str:
    """Return "space" or "inodes" if a file system counts as full for lack of it; else ""."""
    if is_full(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize):
        return "space"
    return "inodes" if found.f_favail < found.f_files * _FULL_FRACTION else ""


def full_disk_warning(directory: str) -> str:
    """Return the warning of `docker info` for a full disk; "" while there is room."""
    found = os.statvfs(directory)
    match exhausted_part(found):
        case "space":
            left = f"{found.f_bavail * found.f_frsize / 10**6:.0f} MB free"
        case "inodes":
            left = f"{found.f_favail} of {found.f_files} inodes free"
        case _:
            return ""
    return (
        f"WARNING: The disk of {directory} is full ({left}): containers keep running, but"
        f" nothing can be created or pulled; {ADVICE}"
    )

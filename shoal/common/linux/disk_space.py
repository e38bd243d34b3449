"""When a disk counts as full, and the warning for it in `docker info` and `shoal doctor`."""

import os
from pathlib import Path

_FULL_FRACTION = 0.01
_FULL_BYTES = 200 * 10**6
ADVICE = "delete unused images; `docker system df` shows what else uses space"


def is_full(free: int, total: int) -> bool:
    """Whether so few bytes are free that the disk counts as full."""
    return free < min(total * _FULL_FRACTION, _FULL_BYTES)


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

"""When a disk counts as full, and the warning for it in `docker info` and `shoal doctor`."""

import os

_FULL_FRACTION = 0.01
_FULL_BYTES = 200 * 10**6
ADVICE = "delete unused images; `docker system df` shows what else uses space"


def is_full(free: int, total: int) -> bool:
    """Whether so few bytes are free that the disk counts as full."""
    return free < min(total * _FULL_FRACTION, _FULL_BYTES)


def full_disk_warning(directory: str) -> str:
    """Return the warning of `docker info` for a full disk; "" while there is room."""
    found = os.statvfs(directory)
    free, files = found.f_bavail * found.f_frsize, found.f_files
    if is_full(free, found.f_blocks * found.f_frsize):
        left = f"{free / 10**6:.0f} MB free"
    elif found.f_favail < files * _FULL_FRACTION:
        left = f"{found.f_favail} of {files} inodes free"
    else:
        return ""
    return (
        f"WARNING: The disk of {directory} is full ({left}): containers keep running, but"
        f" nothing can be created or pulled; {ADVICE}"
    )

"""List, create and remove mounts below a directory. Called by `lifecycle` and `boot`."""

import ctypes
import os
from pathlib import Path

from shoal.common.linux.mountinfo import is_mounted, mounts
from shoal.model.errors import Internal

_MNT_DETACH = 2
_MS_NOSUID, _MS_NODEV = 2, 4
_libc = ctypes.CDLL(None, use_errno=True)


def mounts_below(directory: Path) -> list[Path]:
    """Return mount points at or below the directory, in the order of mounting."""
    kept = (each.mount_point for each in mounts())
    return [place for place in kept if directory in (place, *place.parents)]


def tmpfs(path: Path) -> None:
    """Mount a tmpfs unless there is one. It uses memory only for what it contains."""
    path.mkdir(parents=True, exist_ok=True)
    if os.path.ismount(path):
        return
    flags = _MS_NOSUID | _MS_NODEV
    if _libc.mount(b"tmpfs", os.fsencode(path), b"tmpfs", flags, b"mode=755") != 0:
        number = ctypes.get_errno()
        raise Internal(f"no tmpfs could be mounted on {path}: {os.strerror(number)}")


def detach(path: Path) -> None:
    """Unmount immediately, even if a process still uses it."""
    if _libc.umount2(os.fsencode(path), _MNT_DETACH) != 0:
        number = ctypes.get_errno()
        if is_mounted(path):
            raise Internal(f"{path} could not be unmounted: {os.strerror(number)}")


def detach_below(directory: Path) -> None:
    for path in reversed(mounts_below(directory)):
        detach(path)

"""List, create and remove mounts below a directory. Called by `lifecycle` and `boot`."""

import os
from pathlib import Path

from shoal.common.linux import libc
from shoal.common.linux.mountinfo import is_mounted, mounts
from shoal.model.errors import Internal


def mounts_below(directory: Path) -> list[Path]:
    """Return mount points at or below the directory, in the order of mounting."""
    kept = (mount.mount_point for mount in mounts())
    return [place for place in kept if directory in (place, *place.parents)]


def tmpfs(path: Path) -> None:
    """Mount a tmpfs unless there is one. It uses memory only for what it contains."""
    path.mkdir(parents=True, exist_ok=True)
    if os.path.ismount(path):
        return
    try:
        libc.mount("tmpfs", path, libc.MS_NOSUID | libc.MS_NODEV, "tmpfs", "mode=755")
    except OSError as error:
        raise Internal(f"cannot mount a tmpfs on {path}: {error.strerror}") from error


def detach(path: Path) -> None:
    """Unmount immediately, even if a process still uses it."""
    try:
        libc.detach_mount(path)
    except OSError as error:
        if is_mounted(path):
            raise Internal(f"cannot unmount {path}: {error.strerror}") from error


def detach_below(directory: Path) -> None:
    for path in reversed(mounts_below(directory)):
        detach(path)

"""The system calls for the mounts of plugins. They block as long as a file system does."""

import ctypes
import errno
import os
import signal
from pathlib import Path

from shoal.common.linux.mountinfo import is_mounted

_RDONLY, _REMOUNT, _BIND, _REC = 1, 32, 1 << 12, 1 << 14
_PRIVATE, _SHARED = 1 << 18, 1 << 20
_DETACH = 2
_SET_PDEATHSIG = 1
_OPEN_TREE, _MOVE_MOUNT = 428, 429
_AT_FDCWD, _AT_RECURSIVE, _OPEN_TREE_CLONE = -100, 0x8000, 1
_FROM_EMPTY_PATH, _TO_SYMLINKS = 0x4, 0x10
_libc = ctypes.CDLL(None, use_errno=True)


def end_with_parent() -> None:
    """Keep this process from waking up later, among the mounts of the next agent."""
    _libc.prctl(_SET_PDEATHSIG, int(signal.SIGKILL))


def share(directory: Path) -> None:
    """Make a directory a shared mount in a peer group of its own. Idempotent."""
    if not is_mounted(directory):
        _mount(directory, _BIND)
        make_private(directory)
    _mount(directory, _SHARED | _REC)


def make_private(mountpoint: Path) -> None:
    """Keep a later unmount from propagating to the mounts that this one was copied from."""
    _mount(mountpoint, _PRIVATE | _REC)


def flags_of(mount: Path | int) -> int:
    """Return a mount's flags. This is never cached, so it fails on one that is dead."""
    try:
        return os.statvfs(mount).f_flag
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EOPNOTSUPP):
            raise
        return os.ST_NOSUID | os.ST_NODEV  # FUSE's defaults: sshfs with some servers says this


def make_read_only(mountpoint: Path) -> None:
    kept = flags_of(mountpoint) & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    _mount(mountpoint, _REMOUNT | _BIND | _RDONLY | kept)


def detach(mountpoint: Path) -> None:
    _check(_libc.umount2(os.fsencode(mountpoint), _DETACH), mountpoint)


def mount_in_container(source: Path, pid: int, destination: Path) -> None:
    """Bind `source` over a path of a running container. This process stays in its namespace."""
    flags = _OPEN_TREE_CLONE | _AT_RECURSIVE
    tree = _check(_libc.syscall(_OPEN_TREE, _AT_FDCWD, os.fsencode(source), flags), source)
    with open(f"/proc/{pid}/ns/mnt") as namespace:
        _check(_libc.setns(namespace.fileno(), 0), destination)
    target, flags = os.fsencode(destination), _FROM_EMPTY_PATH | _TO_SYMLINKS
    _check(_libc.syscall(_MOVE_MOUNT, tree, b"", _AT_FDCWD, target, flags), destination)


def _mount(path: Path, flags: int) -> None:
    _check(_libc.mount(os.fsencode(path), os.fsencode(path), None, flags, None), path)


def _check(result: int, path: Path) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(path))
    return result

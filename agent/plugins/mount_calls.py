"""System calls for plugin mounts. They block for as long as the file system does."""

import errno
import os
import stat
from pathlib import Path

from shoal.common.linux import libc
from shoal.common.linux.mountinfo import is_mounted


def share(directory: Path) -> None:
    """Make a directory a shared mount in a peer group of its own. Idempotent.

    Propagation then also works on a host whose root mount is private.
    """
    if not is_mounted(directory):
        libc.mount(directory, directory, libc.MS_BIND)
        make_private(directory)
    libc.mount(directory, directory, libc.MS_SHARED | libc.MS_REC)


def make_private(mountpoint: Path) -> None:
    """Keep a later unmount from propagating to the mounts that this one was copied from."""
    libc.mount(mountpoint, mountpoint, libc.MS_PRIVATE | libc.MS_REC)


def flags_of(mount: Path | int) -> int:
    """Return a mount's flags; raises on a dead mount, as they are never cached."""
    try:
        return os.statvfs(mount).f_flag
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EOPNOTSUPP):
            raise
        # FUSE's defaults; sshfs returns these errors with some servers
        return os.ST_NOSUID | os.ST_NODEV


def make_read_only(mountpoint: Path) -> None:
    kept = flags_of(mountpoint) & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    libc.mount(mountpoint, mountpoint, libc.MS_REMOUNT | libc.MS_BIND | libc.MS_RDONLY | kept)


def mount_in_container(source: Path, pid: int, destination: Path) -> None:
    """Bind-mount `source` into a running container; the caller stays in its namespace."""
    clone = libc.clone_mount(source)
    _enter_mounts_of(pid)
    libc.attach_mount(clone, destination, follow_symlinks=True)


def replace_deleted_socket(source: Path, pid: int, target: Path, *, read_only: bool) -> None:
    """Like `mount_in_container`, but unmount first: a deleted file is no mount point."""
    clone = libc.clone_mount(source)
    _enter_mounts_of(pid)
    os.chdir(target.parent)  # the container may rename directories, but not a mount point
    name = Path(target.name)
    found = name.lstat()
    if not stat.S_ISSOCK(found.st_mode) or found.st_nlink:
        raise OSError(errno.EBUSY, "something else is mounted there", str(target))
    libc.detach_mount(name)
    libc.attach_mount(clone, name, follow_symlinks=False)
    make_private(name)
    if read_only:
        make_read_only(name)


def _enter_mounts_of(pid: int) -> None:
    with open(f"/proc/{pid}/ns/mnt") as namespace:
        os.setns(namespace.fileno(), os.CLONE_NEWNS)

"""Gives a process a view of a directory in which the kernel follows no symbolic link.

Imports only the standard library and `libc`, because isolated programs use it.
"""

import errno
import os

from shoal.common.linux import libc

_RESTRICTIONS = libc.MS_NODEV | libc.MS_NOSUID | libc.MS_NOSYMFOLLOW


def enter_view(directory: str, *, is_read_only: bool) -> None:
    """Enter a mount namespace, and restrict the directory and the mounts inside it."""
    os.unshare(os.CLONE_NEWNS)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    libc.mount(directory, directory, libc.MS_BIND | libc.MS_REC)
    flags = _RESTRICTIONS | (libc.MS_RDONLY if is_read_only else 0)
    try:
        libc.restrict_mounts(directory, flags)
    except OSError as error:
        if _has_inner_mounts(directory):
            reason = f"the mounts inside it need Linux 5.14 or newer ({error.strerror})"
            raise OSError(errno.ENOTSUP, reason, directory) from error
        libc.mount(None, directory, libc.MS_REMOUNT | libc.MS_BIND | flags)


def _has_inner_mounts(directory: str) -> bool:
    prefix = os.fsencode(f"{os.path.realpath(directory)}/")
    for character in b"\\ \t\n":
        prefix = prefix.replace(bytes([character]), b"\\%03o" % character)
    with open("/proc/self/mountinfo", "rb") as mounts:
        return any(line.split(b" ")[4].startswith(prefix) for line in mounts)

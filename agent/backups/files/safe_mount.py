"""Gives a process a view of a directory in which the kernel follows no symbolic link.

Imports only the standard library and `libc`, because isolated programs use it.
"""

import os
from contextlib import suppress

from shoal.common.linux import libc

_RESTRICTIONS = libc.MS_NODEV | libc.MS_NOSUID | libc.MS_NOSYMFOLLOW
_KEPT_OPTIONS = {b"ro": libc.MS_RDONLY, b"noexec": libc.MS_NOEXEC}


def enter_view(directory: str, *, is_read_only: bool) -> None:
    """Enter a mount namespace, and restrict the directory and the mounts inside it."""
    os.unshare(os.CLONE_NEWNS)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    libc.mount(directory, directory, libc.MS_BIND | libc.MS_REC)
    flags = _RESTRICTIONS | (libc.MS_RDONLY if is_read_only else 0)
    try:
        libc.restrict_mounts(directory, flags)
    except OSError:  # before Linux 5.14. Outer mounts come first, so no path follows a link
        for point, kept in sorted(_mounts_from(os.path.realpath(directory)).items()):
            libc.mount(None, point, libc.MS_REMOUNT | libc.MS_BIND | flags | kept)


def leave_out(point: str) -> None:
    """Remove a mount from the view, and any that it covers, such as its automounter."""
    libc.detach_mount(point)
    with suppress(OSError):  # nothing else is mounted there
        while True:
            libc.detach_mount(point)


def _mounts_from(directory: str) -> dict[str, int]:
    """Return the flags that a remount must repeat, for the mounts at and below a directory."""
    found = {}
    with open("/proc/self/mountinfo", "rb") as mounts:
        for line in mounts:
            escaped, options = line.split(b" ")[4:6]
            for character in b" \t\n\\":
                escaped = escaped.replace(b"\\%03o" % character, bytes([character]))
            if f"{(point := os.fsdecode(escaped))}/".startswith(f"{directory}/"):
                found[point] = sum(_KEPT_OPTIONS.get(name, 0) for name in options.split(b","))
    return found

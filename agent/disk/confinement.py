"""Confines a helper program that works on untrusted files to one root directory.

Imports only the standard library and `libc`, because isolated programs use it.
"""

import contextlib
import os
import posixpath
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import PathFinder
from typing import Any, Final

from shoal.common.linux import libc

_PR_SET_NO_NEW_PRIVS: Final = 38
_REMOUNT: Final = libc.MS_REMOUNT | libc.MS_BIND


def confine(
    root: str,
    mounts: Sequence[Mapping[str, Any]] = (),
    *,
    flags: int = libc.MS_NODEV,
    namespaces: int = 0,
) -> None:
    """Chroot permanently, in a new mount namespace. No module can be imported afterwards.

    Args:
        root: the new root directory.
        mounts: host paths to bind into the root, each with `source`, `destination` and `rw`.
        flags: mount flags of the root. By default device nodes cannot be opened, because
            outside a container they would be the host's devices. With 0, the root is not
            remounted.
        namespaces: `CLONE_*` flags of further namespaces to create.
    """
    libc.die_with_parent()
    "".encode("idna")  # loads the codecs while they are within reach
    # In the new root, `sys.path` and the directories of packages would hold the user's code.
    sys.meta_path.remove(PathFinder)
    os.unshare(os.CLONE_NEWNS | namespaces)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    clones = [
        (mount, is_file, libc.clone_mount(mount["source"]))
        for mount in mounts
        if (is_file := _is_file(mount["source"])) is not None
    ]
    if flags:
        libc.mount(root, root, libc.MS_BIND)
    os.chroot(root)
    os.chdir("/")
    for mount, is_file, _ in clones:
        _create_mount_point(posixpath.realpath(mount["destination"]), is_file=is_file)
    if flags:
        libc.mount(None, "/", _REMOUNT | flags)
    for mount, _, clone in clones:
        point = posixpath.realpath(mount["destination"])  # runc follows a symlink too
        try:
            libc.attach_mount(clone, point, follow_symlinks=False)
        except OSError:
            continue  # a file where a directory is needed, or the reverse: the start reports it
        read_only = 0 if mount["rw"] else libc.MS_RDONLY
        libc.mount(None, point, _REMOUNT | libc.MS_NODEV | read_only)
    libc.check(libc.LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl")


def _is_file(path: str) -> bool | None:
    """Whether a path is a file, None if missing; does not block on a hung mount."""
    try:
        os.close(os.open(path, os.O_PATH | os.O_DIRECTORY))
    except FileNotFoundError:
        return None
    except NotADirectoryError:
        return True if os.path.exists(path) else None
    return False


def _create_mount_point(path: str, *, is_file: bool) -> None:
    """Create a missing mount point in the root, as the container's first start would."""
    if os.path.exists(path):
        return
    # If the image has a file in the way, the container's start reports it.
    with contextlib.suppress(FileExistsError, NotADirectoryError):
        os.makedirs(posixpath.dirname(path) if is_file else path, exist_ok=True)
        if is_file:
            os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o644))

"""Resolves the mount targets of a RUN to real paths in its image.

The runtime creates a file or directory for each mount point that the image lacks. The layer
must not include them, so symlinks in a target's path are resolved beforehand.
"""

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from agent.runtime.oci.rootfs import open_inside
from shoal.model.container import Mount
from shoal.model.errors import InvalidArgument


def with_real_targets(root: Path, mounts: Iterable[Mount]) -> tuple[Mount, ...]:
    """Return the mounts with symlinks in their targets resolved under `root`. Blocking.

    Raises:
        InvalidArgument: a directory would be mounted on a file, or the reverse.
    """
    return tuple(replace(mount, target=_real_target(root, mount)) for mount in mounts)


def _real_target(root: Path, mount: Mount) -> str:
    descriptor, missing = _open_existing(root, mount.target)
    try:
        is_directory = stat.S_ISDIR(os.fstat(descriptor).st_mode)
        found = os.readlink(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
    wants_directory = bool(missing) or mount.type == "tmpfs" or Path(mount.source).is_dir()
    if is_directory != wants_directory:
        names = ("a file", "a directory")
        raise InvalidArgument(
            f"{names[wants_directory]} cannot be mounted at {mount.target}, which is"
            f" {names[is_directory]} in the image"
        )
    real = found.removeprefix(os.path.realpath(root)).rstrip("/") + missing
    return real if real.isprintable() else mount.target


def _open_existing(root: Path, target: str) -> tuple[int, str]:
    """Open the longest existing prefix of a path; return it and the remainder."""
    missing = ""
    while True:
        try:
            return open_inside(root, target or "/", os.O_PATH), missing
        except FileNotFoundError:
            target, _, name = target.rpartition("/")
            missing = f"/{name}{missing}"
        except OSError as error:
            raise InvalidArgument(
                f"nothing can be mounted at {target}{missing}: {error.strerror}"
            ) from error

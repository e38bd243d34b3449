"""Detects paths on remote mounts, without accessing those mounts. Blocking.

A mount is remote if another program or machine serves it, so it may hang. Besides plugin
volumes, binds and volumes with options can be on one.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from shoal.common.linux.mountinfo import Mount, mount_containing, mounts

_REMOTE_TYPES = frozenset(
    {"fuse", "fuseblk", "nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "virtiofs", "autofs"}
    | {"lustre", "beegfs", "gpfs", "afs", "gfs2", "ocfs2"}
)
_MAX_LINKS = 40  # as in the kernel


def is_remote_filesystem(filesystem: str) -> bool:
    return filesystem.partition(".")[0] in _REMOTE_TYPES


class RemoteMounts:
    """A snapshot of the remote mounts.

    Mounts that contain `state`, the agent's directory, never count as remote. Mounts at the
    paths `of_plugins` always do, because a plugin's disk may be remote.

    Attributes:
        table: all mounts, remote or not.
    """

    def __init__(self, state: Path, of_plugins: Iterable[str] = ()) -> None:
        volumes = set(map(Path, of_plugins))
        self.table = mounts()
        self._points = {
            mount.mount_point
            for mount in self.table
            if is_remote_filesystem(mount.filesystem) or mount.mount_point in volumes
        } - {state, *state.parents}

    def hold(self, path: str) -> bool:
        """Whether a path resolves into a remote mount."""
        return any(map(self.resolve(path).is_relative_to, self._points))

    def holder(self, path: str) -> Mount | None:
        """Return the mount that has a path, if its type of file system is a remote one."""
        found = mount_containing(self.resolve(path), self.table) if self.hold(path) else None
        return found if found is not None and is_remote_filesystem(found.filesystem) else None

    def overlap(self, path: str) -> bool:
        """Whether a path is in a remote mount, or has one below it."""
        real = self.resolve(path)
        return any(real.is_relative_to(at) or at.is_relative_to(real) for at in self._points)

    def resolve(self, path: str) -> Path:
        """Follow a path's symbolic links as far as the first remote mount."""
        reached, rest, links = Path("/"), list(Path(path).parts), 0
        while rest and reached not in self._points and links <= _MAX_LINKS:
            part = rest.pop(0)
            step = Path("/", os.path.normpath(reached / part).lstrip("/"))
            if step not in self._points and os.path.islink(step):
                rest, links = [*step.readlink().parts, *rest], links + 1
            else:
                reached = step
        return reached.joinpath(*rest)

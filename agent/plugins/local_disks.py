"""Finds the local disks that paths are on, and those that a path lacks. Blocking."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from agent.plugins.declared_shares import Share
from agent.plugins.remote_mounts import RemoteMounts, is_remote_filesystem
from shoal.common.linux.boot_mounts import WITHOUT_DATA
from shoal.common.linux.mountinfo import Mount, mount_containing
from shoal.model.volumes.data_mounts import is_data_path


def disks_of(
    paths: Iterable[str], declared: Sequence[Share], remote: RemoteMounts
) -> Iterator[Mount]:
    """Yield the local mounts that hold these paths, and the declared ones below the paths."""
    for real in map(remote.resolve, paths):
        below = [disk.point for disk in declared if disk.point.is_relative_to(real)]
        for path in (real, *(below if is_data_path(str(real)) else ())):
            mount = _provider(path, remote.table)
            if mount is not None and _is_disk(mount):
                yield mount


def is_disk_mounted(point: Path, path: Path, table: Sequence[Mount]) -> bool:
    """Whether anything is mounted at a disk's mount point, or between it and a path in it."""
    mount = _provider(path if path.is_relative_to(point) else point, table)
    return mount is not None and mount.mount_point.is_relative_to(point)


def _is_disk(mount: Mount) -> bool:
    return mount.filesystem not in WITHOUT_DATA and not is_remote_filesystem(mount.filesystem)


def _provider(path: Path, table: Sequence[Mount]) -> Mount | None:
    """Return the mount that has a path. A bind of a directory onto itself does not count."""
    ancestors = {path, *path.parents}
    holding = [mount for mount in table if mount.mount_point in ancestors]
    top = mount_containing(path, holding)
    if top is None:
        return None
    others = [mount for mount in holding if mount is not top]
    under = mount_containing(top.mount_point, others)
    if under is None or under.device != top.device:
        return top
    covered = under.root / top.mount_point.relative_to(under.mount_point)
    return _provider(path, others) if covered == top.root else top

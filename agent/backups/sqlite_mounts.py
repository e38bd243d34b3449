"""Finds where a SQLite database that is mounted as a single file has its journals. Pure."""

import posixpath
from collections.abc import Sequence

from agent.backups.files.sqlite_copies import FileMounts
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.records import MountPoint
from agent.runtime.oci import rootfs


def file_mounts(volume: str, writers: Sequence[Container]) -> FileMounts:
    """Return the subpaths of a volume that these containers mount.

    The journals are in reach if only one mount shows the file, and they are in the root file
    system of its container. With several mounts, each has journals of its own.
    """
    mounts = [
        (container, mount, posixpath.normpath(f"/{mount.subpath}"))
        for container in writers
        for mount in container.record.mounts
        if mount.name == volume and mount.rw
    ]
    found: dict[str, tuple[str, str] | None] = {}
    for container, mount, path in mounts:
        if path == "/":
            continue
        is_shared = sum(_is_within(path, other) for _, _, other in mounts) > 1
        root = str(container.directory / ROOT / rootfs.MERGED)
        is_reachable = not is_shared and _has_journals_in_root(container, mount)
        found[path[1:]] = (root, mount.destination) if is_reachable else None
    return found


def _has_journals_in_root(container: Container, mount: MountPoint) -> bool:
    record, log = container.record, f"{mount.destination}-wal"
    covered = (
        *(m.destination for m in record.mounts),
        *(record.host_config.tmpfs or ()),
        "/dev",
    )
    return not any(_is_within(log, path) for path in covered)


def _is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")

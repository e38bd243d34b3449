"""Creates the files that cAdvisor and similar tools need to find writable layers.

Monitors look below the root directory that `docker info` shows, where dockerd has
`image/overlay2/layerdb/mounts/CONTAINER/mount-id` and `overlay2/MOUNT-ID/diff`. They ignore a
container without these. They exist only while a container has its record, so they also show
that a record is lost. All functions block.
"""

import shutil
from collections.abc import Collection
from pathlib import Path

from agent.engine.bundle_preparation import ROOT
from agent.runtime.oci.rootfs import UPPER
from shoal.common.linux.listings import matching
from shoal.model.nodes.state_records import ANY_ID

_MOUNTS = Path("image/overlay2/layerdb/mounts")
_LAYERS = Path("overlay2")


def write(directory: Path) -> None:
    """Create the monitoring files for `ROOT/containers/ID`. Idempotent."""
    container_id, root = directory.name, directory.parent.parent
    layer = root / _LAYERS / container_id
    layer.mkdir(parents=True, exist_ok=True)
    if not (diff := layer / "diff").is_symlink():
        diff.symlink_to(Path("../..") / directory.parent.name / container_id / ROOT / UPPER)
    mount = root / _MOUNTS / container_id
    mount.mkdir(parents=True, exist_ok=True)
    (mount / "mount-id").write_text(container_id)


def remove(directory: Path) -> None:
    """Remove a container's monitoring files, if possible."""
    for path in directories(directory):
        shutil.rmtree(path, ignore_errors=True)


def directories(directory: Path) -> list[Path]:
    """Return the directories with the monitoring files of `ROOT/containers/ID`."""
    return [directory.parent.parent / parent / directory.name for parent in (_MOUNTS, _LAYERS)]


def container_ids(containers: Path) -> set[str]:
    """Return the names of the containers that have monitoring files."""
    return {path.name for path in matching(containers.parent / _LAYERS, ANY_ID)}


def restore(containers: Path, known: Collection[str]) -> None:
    """Create missing monitoring files for `known` containers; remove all others."""
    root = containers.parent
    for parent in (_MOUNTS, _LAYERS):
        (root / parent).mkdir(parents=True, exist_ok=True)
        for found in (root / parent).iterdir():
            if found.name not in known:
                remove(containers / found.name)
    for container_id in known:
        has_link = (root / _LAYERS / container_id / "diff").is_symlink()
        if not has_link or not (root / _MOUNTS / container_id / "mount-id").exists():
            write(containers / container_id)

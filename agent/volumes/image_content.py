"""Fills an empty volume with the image's content at its mount point. Blocking."""

import os
import subprocess
from pathlib import Path

from agent.runtime.oci import rootfs
from shoal.model.errors import Conflict
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_TAR_PIPE = 'tar -C "$0" -cf - . | tar -C "$1" --numeric-owner -xpf -'
_COPY_BY_TAR = ("bash", "-o", "pipefail", "-c", _TAR_PIPE)


def fill(volume: str, root: Path, destination: str, target: Path, marker: Path | None) -> None:
    """Copy the directory `destination` of a container's root to `target`, with owner and mode.

    `marker` exists during the copy, so that an interrupted copy is repeated.
    """
    if not has_directory(root, destination) or not target.is_dir():
        return
    if not ((marker and marker.exists()) or is_empty(target)):
        return
    if marker:
        marker.touch()
    copy(volume, root, destination, target, "the image's content")
    if marker:
        marker.unlink()


def copy(volume: str, root: Path, destination: str, target: Path, what: str) -> None:
    """Copy as `fill` does, whatever `target` has. `what` names the files in an error."""
    source = rootfs.open_inside(root, destination, os.O_RDONLY | os.O_DIRECTORY)
    try:
        paths = (f"/proc/{os.getpid()}/fd/{source}/.", f"{target}/.")
        done = subprocess.run(["cp", "-a", *paths], capture_output=True, check=False)
        if done.returncode != 0:  # cp sets modes as ACLs, which fails on some FUSE file systems
            done = subprocess.run([*_COPY_BY_TAR, *paths], capture_output=True, check=False)
    finally:
        os.close(source)
    if done.returncode != 0:
        raise Conflict(
            f"volume {volume} could not get {what}:"
            f" {done.stderr.decode(errors='replace').strip()}"
        )


def marker_of(mountpoint: str) -> Path:
    """Return the path of the file that marks a volume's copy as in progress."""
    path = Path(mountpoint)
    is_tasks_own = path.name != FILES_DIRECTORY  # its directory has other volumes too
    return path.with_name(f"{path.name}-filling" if is_tasks_own else "filling")


def has_directory(root: Path, destination: str) -> bool:
    """Whether the image has a directory at the volume's mount point."""
    try:
        os.close(rootfs.open_inside(root, destination, os.O_PATH | os.O_DIRECTORY))
    except OSError:
        return False
    return True


def is_empty(directory: Path) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is None

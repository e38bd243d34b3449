"""Fills an empty volume with what the image has at its destination. Blocking."""

import os
import subprocess
from pathlib import Path

from agent.runtime.oci import rootfs
from shoal.model.errors import Conflict


def fill(volume: str, root: Path, destination: str, target: Path, marker: Path | None) -> None:
    """Copy the directory `destination` of a container's root to `target`, with owner and mode.

    `marker` exists during the copy, so that one that was interrupted is made again.
    """
    try:
        source = rootfs.open_inside(root, destination, os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return  # the image has no directory there
    try:
        if not target.is_dir() or not ((marker and marker.exists()) or _is_empty(target)):
            return
        if marker:
            marker.touch()
        done = subprocess.run(
            ["cp", "-a", f"/proc/{os.getpid()}/fd/{source}/.", f"{target}/."],
            capture_output=True,
            check=False,
        )
    finally:
        os.close(source)
    if done.returncode != 0:
        raise Conflict(
            f"volume {volume} could not get the image's content:"
            f" {done.stderr.decode(errors='replace').strip()}"
        )
    if marker:
        marker.unlink()


def _is_empty(directory: Path) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is None

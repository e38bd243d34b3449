"""Each step's own place for `tmp_path`.

In its usual place, pytest ends each run by deleting the files of an earlier one. That can take
over a minute on a disk that discards freed blocks. The runner deletes beside the steps instead.
"""

import os
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path

from agent.disk.tree_removal import remove_tree


def step_directory(report: Path) -> Path:
    """Return a new name for each run, so that nothing that an earlier one left can fail it."""
    key = zlib.crc32(os.fsencode(f"{os.getuid()} {report.resolve()}")) >> 8
    # It is short, for sockets in it.
    return Path(tempfile.gettempdir(), f"pytest-step-{key:06x}-{os.getpid():x}")


def delete_earlier(directory: Path) -> None:
    """Delete the same step's directories of runs that have ended."""
    step = directory.name.rpartition("-")[0]
    for other in directory.parent.glob(f"{step}-*"):
        runner = int(other.name.rpartition("-")[2], 16)
        if not Path(f"/proc/{runner}").exists():
            delete(other)


def delete(directory: Path) -> None:
    """Delete a directory, unless a test has left a mount in it: that may show other files."""
    try:
        try:
            remove_tree(directory)
        except PermissionError:  # tests make directories read-only
            subprocess.run(["chmod", "-Rf", "u+rwX", directory], check=False)
            remove_tree(directory)
    except OSError as error:
        sys.stderr.write(f"test: cannot delete {directory}: {error}\n")

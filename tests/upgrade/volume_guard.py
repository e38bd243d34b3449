"""Run by an earlier version: tries to prune and to use the volume `data` in a directory."""

import sys
from pathlib import Path

from agent.volumes import Volumes
from shoal.common.clock import SystemClock

if __name__ == "__main__":
    volumes = Volumes(Path(sys.argv[1]), SystemClock())
    listed = " ".join(["lists", *(volume.name for volume in volumes)])
    try:
        used = f"mounts {volumes.ensure('data').mountpoint}"
    except OSError as error:
        used = f"fails: {error.strerror}"
    sys.stdout.write(f"{listed}\n{used}\n")

"""FUSE mounts that hang or are dead."""

import subprocess
from pathlib import Path
from typing import BinaryIO


def fuse_without_server(directory: Path) -> BinaryIO:
    """Mount FUSE so that it hangs; closing the returned file disconnects it."""
    device = Path("/dev/fuse").open("r+b", buffering=0)  # noqa: SIM115 - the caller closes it
    options = f"fd={device.fileno()},rootmode=40000,user_id=0,group_id=0"
    command = ["mount", "-ic", "-t", "fuse", "-o", options, "dead", str(directory)]
    subprocess.run(command, pass_fds=[device.fileno()], check=True)
    return device

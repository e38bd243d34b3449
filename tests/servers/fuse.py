"""FUSE mounts that work, hang or are dead."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from shoal.common.linux.mountinfo import is_mounted
from tests.polling import eventually
from tests.tools import tool


def fuse_without_server(directory: Path) -> BinaryIO:
    """Mount FUSE so that it hangs; closing the returned file disconnects it."""
    device = Path("/dev/fuse").open("r+b", buffering=0)  # noqa: SIM115 - the caller closes it
    options = f"fd={device.fileno()},rootmode=40000,user_id=0,group_id=0"
    command = ["mount", "-ic", "-t", "fuse", "-o", options, "dead", str(directory)]
    subprocess.run(command, pass_fds=[device.fileno()], check=True)
    return device


@contextmanager
def rclone_mount(remote: Path, point: Path) -> Iterator[subprocess.Popen]:
    """Serve the directory `remote` at `point` as a share; yield the server."""
    command = [tool("rclone", "s3"), "mount", "--config=/dev/null", "--quiet", "--allow-other"]
    # Keep rclone's directory cache: with a time of 0 its cleanup spins and holds the locks,
    # and with a short one, a file that was just renamed cannot be read.
    command += ["--allow-non-empty", "--attr-timeout=0"]
    with subprocess.Popen([*command, str(remote), str(point)]) as server:
        try:
            eventually(
                lambda: is_mounted(point) or server.poll() is not None, seconds=600, pause=0.02
            )
            assert is_mounted(point), "rclone has not mounted the share"
            yield server
        finally:
            server.kill()
            if is_mounted(point):
                subprocess.run(["umount", "--lazy", "--no-canonicalize", point], check=True)

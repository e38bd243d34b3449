"""A share that a test can stall and resume, like a file server that stops responding.

It is a FUSE mount whose server is stopped with a signal. The kernel keeps no dirty pages for
it, so it never blocks `sync`. All hosts of a sandbox that starts later see it.
"""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.servers.fuse import rclone_mount

# The input ends also if the test is killed. `--no-canonicalize` does not touch the mount.
_GUARD = 'read -r done || { kill -KILL "$1"; umount --lazy --no-canonicalize "$2"; }'


class StallableShare:
    """`path` is the mount point. `files` has the same files, and never stalls."""

    def __init__(self, path: Path, files: Path, server: subprocess.Popen) -> None:
        self.path = path
        self.files = files
        self._server = server

    def stall(self) -> None:
        """Make every access to `path` wait, also one of the test itself."""
        self._server.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Let the waiting accesses finish. Idempotent."""
        self._server.send_signal(signal.SIGCONT)


@contextmanager
def stallable_share(directory: Path) -> Iterator[StallableShare]:
    """Mount a share below `directory`. At the end, waiting accesses fail."""
    path, files = directory / "share", directory / "share-files"
    path.mkdir(parents=True)
    files.mkdir()
    with (
        rclone_mount(files, path) as server,
        subprocess.Popen(
            ("sh", "-c", _GUARD, "guard", str(server.pid), str(path)),
            stdin=subprocess.PIPE,
            start_new_session=True,
        ) as guard,
    ):
        try:
            yield StallableShare(path, files, server)
        finally:
            guard.communicate(b"done\n")

"""A sandbox on its own file system, which tests can fill."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import override

from tests.e2e.cluster import Cluster


class SmallDisk(Cluster):
    """A cluster on a file system with 400 MB per manager."""

    def __init__(self, mount: Path) -> None:
        super().__init__(f"f{os.getpid() % 100000}")
        self._mount = mount
        self._filler = mount / "filler"

    @override
    def sandbox(self, *words: str, seconds: float = 120) -> str:
        return super().sandbox(*words, "--dir", str(self._mount), seconds=seconds)

    def fill(self) -> None:
        """Fill the file system completely."""
        with self._filler.open("ab", buffering=0) as file:
            for size in (1 << 20, 1 << 12):
                try:
                    while file.write(b"0" * size) == size:
                        pass
                except OSError:
                    continue

    def leave_free(self, size: int) -> None:
        with self._filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self._mount).free - size)

    def make_room(self) -> None:
        self._filler.unlink()

    def state(self, container: str) -> str:
        return self.docker("m1", "inspect", "-f", "{{json .State.Status}} {{.State.ExitCode}}",
                           container)  # fmt: skip


@contextmanager
def small_disk(workers: int, managers: int = 1, megabytes: int = 400) -> Iterator[SmallDisk]:
    """Start the hosts and load the `busybox` image."""
    with tempfile.TemporaryDirectory(prefix="disk") as place:
        size = f"size={megabytes * managers}m"
        subprocess.run(["mount", "-t", "tmpfs", "-o", size, "none", place], check=True)
        hosts = SmallDisk(Path(place))
        try:
            hosts.up(managers, workers)
            hosts.load("busybox-latest")
            yield hosts
        finally:
            hosts.sandbox("down")
            subprocess.run(["umount", place], check=True)

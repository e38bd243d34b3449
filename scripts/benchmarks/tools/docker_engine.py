"""Run the Docker Engine of Debian testing as a Swarm of one host, to compare Shoal with.

The packages are unpacked into `build/docker-engine` on first use; delete that directory to get
newer ones. Swarm gets the same conditions as Shoal: a sandbox's network namespace, the same
runc and cgroups, and loaded images, about which it asks no registry. Its settings are the
defaults, except that it logs only errors.
"""

import os
import re
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import override

from scripts.benchmarks.tools.host import ROOT, Host, sandbox_name, with_name
from shoal.common.host.programs.debian_archive import unpack_packages
from shoal.model.errors import FailedPrecondition
from tests.e2e.cluster import Cluster
from tests.e2e.docker_swarm import docker_swarm

MIN_MAJOR_VERSION = 28
UNPACKED = ROOT / "build" / "docker-engine"
_CREDENTIALS = struct.Struct("iII")


class SwarmHost(Host):
    """A host that runs Docker Engine."""

    @override
    def pids(self) -> dict[str, int]:
        return {name: self._processes(name)[0] for name in ("dockerd", "containerd")}

    @override
    def monitors(self) -> dict[str, list[int]]:
        return {"shims": self._processes("containerd-shim")}

    @override
    def containers_named(self, program: str) -> list[int]:
        """The API has the PIDs of dockerd's own namespace, so look at the shims' children."""
        children = (
            int(child)
            for shim in self._processes("containerd-shim")
            for file in Path(f"/proc/{shim}/task").glob("*/children")
            for child in file.read_text().split()
        )
        return with_name(children, program)

    def _processes(self, name: str) -> list[int]:
        """Return the processes with this name in dockerd's own PID namespace."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(self.socket)
            peer = connection.getsockopt(
                socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size
            )
        namespace = os.readlink(f"/proc/{_CREDENTIALS.unpack(peer)[0]}/ns/pid")
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(FileNotFoundError, ProcessLookupError):  # the process has ended
                is_named = (process / "comm").read_text().strip() == name
                if is_named and os.readlink(process / "ns/pid") == namespace:
                    found.append(int(process.name))
        return found


@contextmanager
def swarm_host() -> Iterator[SwarmHost]:
    """Create a Swarm of one manager; it is removed at the end."""
    docker_version()
    cluster = Cluster(sandbox_name())
    try:
        cluster.up(1, 0, "--bare")
        with docker_swarm(cluster, UNPACKED) as swarm:
            yield SwarmHost(swarm.hosts["m1"])
    finally:
        cluster.sandbox("down")


def docker_version() -> str:
    """Return the version of Docker Engine, after fetching it if necessary."""
    if not UNPACKED.is_dir():
        _fetch()
    dockerd = UNPACKED / "usr/sbin/dockerd"
    return checked_version(subprocess.check_output([dockerd, "--version"], text=True))


def checked_version(output: str) -> str:
    """Return the version in the output of `dockerd --version`; refuse an old one."""
    found = re.search(r"version ((\d+)[\d.]*)", output)
    if found is None or int(found[2]) < MIN_MAJOR_VERSION:
        raise SystemExit(
            f"comparisons need Docker Engine {MIN_MAJOR_VERSION} or newer, but found "
            f"{output.strip()!r}; delete {UNPACKED} to fetch it again"
        )
    return found[1]


def _fetch() -> None:
    print(f"Unpacking Docker Engine of Debian testing into {UNPACKED}", file=sys.stderr)
    UNPACKED.parent.mkdir(exist_ok=True)
    with TemporaryDirectory(dir=UNPACKED.parent) as scratch:
        fresh = Path(scratch, "unpacked")
        try:
            unpack_packages(["docker.io", "containerd"], fresh, release="testing")
        except FailedPrecondition as error:
            raise SystemExit(f"cannot fetch Docker Engine: {error}") from error
        fresh.rename(UNPACKED)

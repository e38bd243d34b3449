"""A real Docker Swarm on the hosts of a sandbox (Debian's dockerd: unpacked, not installed)."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.sandbox import cgroups
from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually

UNPACKED = ROOT / ".venv" / "dockerd"
# containerd writes to /run and /opt whatever its settings are. The programs are reached through
# the working directory, since the checkout may be below /opt. The variable keeps tasks from
# asking Docker Hub for images that are loaded.
_START = """
export DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1
mount -t tmpfs tmpfs /run && mkdir /run/programs && mount -c --bind . /run/programs &&
mount -t tmpfs tmpfs /opt && hostname "$1" &&
PATH=/run/programs/sbin:/run/programs/bin:$PATH exec tini -- dockerd --config-file "$2"
"""


@contextmanager
def docker_swarm(sandbox: Cluster, unpacked: Path = UNPACKED) -> Iterator[Cluster]:
    """Yield the sandbox's hosts with Docker's sockets; m1 is the manager."""
    swarm = Cluster(sandbox.name)
    with ExitStack() as stack:
        for name, host in sandbox.hosts.items():
            socket = stack.enter_context(_dockerd(sandbox.name, name, unpacked))
            swarm.hosts[name] = {**host, "docker_host": socket}
        eventually(
            lambda: [not swarm.run(name, "version").returncode for name in swarm.hosts], all
        )
        address = swarm.hosts["m1"]["address"]
        swarm.docker("m1", "swarm", "init", "--advertise-addr", address)
        token = swarm.docker("m1", "swarm", "join-token", "-q", "worker")
        for name in swarm.hosts.keys() - {"m1"}:
            swarm.docker(name, "swarm", "join", "--token", token, address)
        yield swarm


@contextmanager
def _dockerd(sandbox: str, host: str, unpacked: Path) -> Iterator[str]:
    group = f"dockerd-{sandbox}-{host}"
    # /tmp may be in memory, and benchmarks compare writes with those of a sandbox on disk.
    with TemporaryDirectory(prefix="dockerd-", dir="/var/tmp") as directory:
        socket, file = f"unix://{directory}/docker.sock", Path(directory, "daemon.json")
        settings = {
            "hosts": [socket],
            "data-root": f"{directory}/data",
            "cgroup-parent": f"/{group}",
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "init-path": shutil.which("tini-static"),
            "log-level": "error",
        }
        if b"version 20." in subprocess.check_output([unpacked / "usr/sbin/dockerd", "-v"]):
            settings["deprecated-key-path"] = f"{directory}/key.json"  # default: /etc/docker
        file.write_text(json.dumps(settings))
        command = [
            *("nsenter", f"--net=/run/netns/shoal-{sandbox}-{host}"),
            *("unshare", "-mpuf", "--kill-child", "--mount-proc"),
            *("sh", "-c", _START, "sh", host, str(file)),
        ]
        with subprocess.Popen(command, cwd=unpacked / "usr") as unshare:
            try:
                yield socket
            finally:
                # Killing PID 1 kills the whole PID namespace; then unshare exits.
                children = Path(f"/proc/{unshare.pid}/task/{unshare.pid}/children").read_text()
                os.kill(int(children or unshare.pid), signal.SIGKILL)
                unshare.wait()
                cgroups.remove_when_empty(group)

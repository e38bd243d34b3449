"""A real Docker Engine on a host of a sandbox (Debian's dockerd: unpacked, not installed)."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.sandbox import cgroups

# containerd writes to /run and /opt whatever its settings are. The programs are reached through
# the working directory, since the checkout may be below /opt. The variable keeps tasks from
# asking Docker Hub for images that are loaded.
_START = """
export DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1
mount -t tmpfs tmpfs /run && mkdir /run/programs && mount -c --bind . /run/programs &&
mount -t tmpfs tmpfs /opt && hostname "$1" &&
PATH=/run/programs/sbin:/run/programs/bin:$PATH exec tini -- dockerd --config-file "$2"
"""


class DockerDaemon:
    """dockerd with its own `/run` and process IDs, so each start is like a boot."""

    def __init__(self, sandbox: str, host: str, unpacked: Path, directory: Path) -> None:
        self.socket = f"unix://{directory}/docker.sock"
        self._group = f"dockerd-{sandbox}-{host}"
        self._programs = unpacked / "usr"
        self._unshare: subprocess.Popen[bytes] | None = None
        settings = {
            "hosts": [self.socket, "unix:///run/docker.sock"],
            "data-root": f"{directory}/data",
            "cgroup-parent": f"/{self._group}",
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "init-path": shutil.which("tini-static"),
            "log-level": "error",
        }
        if b"version 20." in subprocess.check_output([unpacked / "usr/sbin/dockerd", "-v"]):
            settings["deprecated-key-path"] = f"{directory}/key.json"  # default: /etc/docker
        file = directory / "daemon.json"
        file.write_text(json.dumps(settings))
        self._command = [
            *("nsenter", f"--net=/run/netns/shoal-{sandbox}-{host}"),
            *("unshare", "-mpuf", "--kill-child", "--mount-proc"),
            *("sh", "-c", _START, "sh", host, str(file)),
        ]

    def start(self) -> None:
        self._unshare = subprocess.Popen(self._command, cwd=self._programs)

    def stop(self, number: signal.Signals) -> None:
        """SIGTERM lets dockerd stop its containers, and SIGKILL is a power cut."""
        unshare, self._unshare = self._unshare, None
        if unshare is None:
            return
        # The end of PID 1 kills the whole PID namespace; then unshare exits.
        children = Path(f"/proc/{unshare.pid}/task/{unshare.pid}/children").read_text()
        os.kill(int(children or unshare.pid), number)
        unshare.wait()
        cgroups.remove_when_empty(self._group)


@contextmanager
def docker_daemon(sandbox: str, host: str, unpacked: Path) -> Iterator[DockerDaemon]:
    """Start dockerd, which does not answer yet. Its data is removed at the end."""
    # /tmp may be in memory, and benchmarks compare writes with those of a sandbox on disk.
    with TemporaryDirectory(prefix="dockerd-", dir="/var/tmp") as directory:
        daemon = DockerDaemon(sandbox, host, unpacked, Path(directory))
        daemon.start()
        try:
            yield daemon
        finally:
            daemon.stop(signal.SIGKILL)

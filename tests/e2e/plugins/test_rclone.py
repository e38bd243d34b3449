"""`rclone serve docker` as the volume plugin of three hosts that share one remote."""

import shutil
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from shoal.cli.sandbox.mounts import detach_below
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.tools import UNSUPPORTED, tool

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not Path("/dev/fuse").exists(), reason=f"{UNSUPPORTED}: no FUSE"),
]

BINDERS = [f"binder{number}" for number in range(4)]  # one per runtime slot


class Rclone:
    """The plugin's processes, by host."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._cluster = cluster
        self._directory = directory
        self.remote = directory / "remote"
        self.remote.mkdir()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, host: str) -> None:
        own, socket = self._directory / host, self._sockets(host) / "rclone.sock"
        socket.parent.mkdir(exist_ok=True)
        socket.unlink(missing_ok=True)
        flags = (f"--base-dir={own}/mounts", f"--cache-dir={own}", f"--socket-addr={socket}")
        self.processes[host] = subprocess.Popen(
            [tool("rclone", "s3"), "serve", "docker", "--config=/dev/null", *flags]
        )
        eventually(socket.exists, bool)

    def kill(self, host: str) -> None:
        self.processes[host].kill()
        self.processes[host].wait()

    def close(self) -> None:
        for host in self.processes:
            self.kill(host)
        detach_below(self._directory)
        self._cluster.run("m1", "service", "rm", "wanderer")
        for host in self.processes:
            shutil.rmtree(self._sockets(host))
            self._cluster.run(host, "rm", "-f", "reader", *BINDERS)
            self._cluster.run(host, "rmi", "fills-remote")
            remove = partial(self._cluster.run, host, "volume", "rm", "-f", "remote")
            eventually(remove, lambda done: done.returncode == 0, pause=0.5)

    def _sockets(self, host: str) -> Path:
        return self._cluster.run_directory(host) / "plugins"


@pytest.fixture
def rclone(cluster: Cluster, tmp_path: Path) -> Iterator[Rclone]:
    found = Rclone(cluster, tmp_path)
    yield found
    found.close()


def test_service_keeps_its_files_when_moved_between_nodes(
    cluster: Cluster, rclone: Rclone
) -> None:
    docker, visits = partial(cluster.docker, "m1"), rclone.remote / "visits"

    def await_reason(reason: str) -> None:
        errors = partial(
            docker, "service", "ps", "--no-trunc", "--format={{.Error}}", "wanderer"
        )
        eventually(errors, lambda text: reason in text, pause=0.5)

    def move(source: str, target: str) -> None:
        flags = (
            f"--constraint-rm=node.hostname=={source}",
            f"--constraint-add=node.hostname=={target}",
        )
        update = partial(cluster.run, "m1", "service", "update", "-d", *flags, "wanderer")
        eventually(update, lambda done: done.returncode == 0)

    visits.touch()
    docker(
        *("service", "create", "-d", "--name=wanderer", "--no-resolve-image", "--init"),
        *("--constraint=node.hostname==w1", "--hostname={{.Node.Hostname}}"),
        f"--mount=src=remote,dst=/v,volume-driver=rclone,volume-opt=remote={rclone.remote}",
        *(
            "busybox",
            "sh",
            "-c",
            "s=$(cat /v/visits); echo $s $(hostname) >/v/visits; sleep 999",
        ),
    )
    await_reason("missing plugin rclone")
    for host in ("w1", "w2", "m1"):
        rclone.start(host)
    eventually(visits.read_text, lambda text: text == "w1\n")
    move("w1", "w2")
    eventually(visits.read_text, lambda text: text == "w1 w2\n")

    docker("volume", "create", "-d", "rclone", "-o", f"remote={rclone.remote}", "remote")
    rclone.processes["m1"].send_signal(signal.SIGSTOP)
    move("w2", "m1")
    await_reason("waits for plugin rclone to mount volume remote")
    assert docker("run", "--rm", "-v", "/anonymous", "busybox", "echo", "free") == "free"
    rclone.kill("m1")
    rclone.start("m1")
    eventually(visits.read_text, lambda text: text == "w1 w2 m1\n")


def test_last_write_to_a_cached_volume_reaches_the_remote(
    cluster: Cluster, rclone: Rclone
) -> None:
    rclone.start("w1")
    options = ("-o", f"remote={rclone.remote}", "-o", "vfs-cache-mode=writes")
    cluster.docker("w1", "volume", "create", "-d", "rclone", *options, "remote")
    cluster.docker(
        "w1", "run", "--rm", "-v", "remote:/v", "busybox", "sh", "-c", "echo 7 >/v/n"
    )
    eventually(lambda: [file.read_text() for file in rclone.remote.glob("n")], ["7\n"].__eq__)


def test_container_survives_hung_and_crashed_mount(cluster: Cluster, rclone: Rclone) -> None:
    docker = partial(cluster.docker, "w1")
    rclone.start("w1")
    docker("volume", "create", "-d", "rclone", "-o", f"remote={rclone.remote}", "remote")
    docker("run", "--name=reader", "-w", "/v", "busybox", "sh", "-c", "printf kept >file")
    docker("commit", "reader", "fills-remote")
    docker("rm", "reader")
    docker("run", "-d", "--name=reader", "-v", "remote:/v:ro", "fills-remote", "sleep", "999")
    mounted = docker("inspect", "--format={{(index .Mounts 0).Source}}", "reader")
    for name in BINDERS:
        flags = (f"--name={name}", "--network=none", f"--volume={mounted}/sub:/v")
        docker("create", *flags, "busybox", "/v/program")
    rclone.processes["w1"].send_signal(signal.SIGSTOP)
    assert "plugin rclone did not respond" in cluster.call("w1", "/volumes")["Warnings"][0]
    with ThreadPoolExecutor(len(BINDERS)) as pool, ExitStack() as stack:
        stack.callback(rclone.kill, "w1")
        starts = [pool.submit(cluster.run, "w1", "start", name) for name in BINDERS]
        bundles = cluster.run_directory("w1") / "containers"
        for container in docker("inspect", "--format={{.Id}}", *BINDERS).split():
            eventually((bundles / container / "config.json").exists, bool)
        assert docker("run", "--rm", "--network=none", "busybox", "echo", "free") == "free"
        assert "localhost" in docker("cp", "reader:/etc/hosts", "-")
        assert "Local Volumes" in docker("system", "df")
        assert not any(start.done() for start in starts)
    rclone.start("w1")
    read = partial(docker, "exec", "reader", "cat", "/v/file", check=False)
    eventually(read, lambda text: text == "kept", pause=1)
    assert "Read-only" in docker("exec", "reader", "touch", "/v/new", check=False)

"""A manager that has used the features that leave files in its state directory."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from agent.volumes.records import write_mark
from shoal.model.assignment import OutdatedVolume
from tests.e2e.backup_client import shoal
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import in_network_of
from tests.e2e.git_app import GitApp, project
from tests.e2e.plugins.test_managed import directory as plugin_directory
from tests.e2e.test_floating_ip import Lan
from tests.polling import eventually
from tests.project_files import write_files
from tests.servers.fuse import rclone_mount
from tests.servers.git_server import git_server
from tests.servers.http_receiver import http_receiver
from tests.tools import tool

SLEEP = ("busybox", "sleep", "9999")
_KILL = "--stop-signal=KILL"
_SERVICE = ("service", "create", "-d", "--no-resolve-image", "--restart-delay=1s", _KILL)
_ON_M1 = "--constraint=node.hostname==m1"
_APP = {
    "image": "busybox",
    "pull_policy": "never",
    "command": SLEEP[1:],
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "1s"}, "restart_policy": {"delay": "1s"}},
}


class UsedHost:
    """The host m1. `services` maps each one that must run to a file that it must find."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.docker = partial(cluster.docker, "m1")
        self.shoal = partial(shoal, cluster, "m1")
        self.state = cluster.run_directory("m1").with_name("state").resolve()
        self.services = {"web": "/data/kept"}
        self._unlock_key = ""

    def start(self) -> None:
        self.cluster.sandbox("start", "m1")
        if self._unlock_key:
            self.docker("swarm", "unlock", stdin=self._unlock_key)

    @contextmanager
    def powered_off(self) -> Iterator[None]:
        self.cluster.sandbox("kill", "m1")
        yield
        (self.state / "host.log").write_bytes(b"")
        self.start()

    def use_basics(self, scratch: Path) -> None:
        docker = self.docker
        docker("network", "create", "lan")
        docker("volume", "create", "--label=a=b", "data")
        docker("volume", "create", "old")
        docker("volume", "create", "-otype=none", "-oo=bind", f"-odevice={scratch}", "bound")
        write = ("sh", "-c", "echo kept | tee /data/kept /kept")
        docker("run", "--name=stopped", "-vdata:/data", "busybox", *write)
        docker("run", "--name=lost", "-v/data", "busybox", *write)
        docker("run", "-d", _KILL, "--name=plain", "--restart=always", *SLEEP)
        docker(*_SERVICE, _ON_M1, "--name=web", "--mount=src=data,dst=/data", *SLEEP)
        docker(*_SERVICE, _ON_M1, "--name=fenced", "--mount=src=bound,dst=/data", *SLEEP)
        self.cluster.await_running("m1", "fenced", 1)
        mark = OutdatedVolume(name="old", service="web", moved_to="w1")
        write_mark(self.state / "volumes/old", mark)

    def use_the_rest(self, scratch: Path, stack: ExitStack) -> None:
        """Needs a second node, for a replicated volume."""
        docker = self.docker
        receiver = stack.enter_context(http_receiver(self.cluster.machine_address))
        self.shoal("alerts", "add", "webhook", receiver.url)
        docker("network", "create", "--config-only", "--subnet=10.251.0.0/24", "settings")
        docker("plugin", "create", "greeter", plugin_directory(scratch, "1"))
        docker("plugin", "enable", "greeter")
        docker("volume", "create", "-d", "greeter", "greeted")
        docker("volume", "ls")
        for name in ("remote", "nas"):
            (scratch / name).mkdir()
        with rclone_mount(scratch / "remote", scratch / "nas"):
            docker("run", f"-v{scratch}/nas:/nas", "busybox", "true")
        rotated = ("--log-opt=max-size=10k", "--log-opt=max-file=2", "--log-opt=compress=true")
        docker("run", "--name=logged", *rotated, "busybox", "seq", "20000")
        docker(*_SERVICE, _ON_M1, "--mode=replicated-job", "--name=job", "busybox", "echo", "1")
        eventually(lambda: docker("service", "logs", "job"), bool)
        docker("service", "rm", "job")
        self._build(scratch / "built")
        self._deploy(scratch / "shop")
        self.shoal(
            "backup", "schedule", "@daily", f"--to={scratch}/backups", "--volumes", "shop"
        )

    def use_the_edge(self, stack: ExitStack) -> tuple[Lan, GitApp]:
        """Serve an app from git on a floating IP, verify a backup, and turn on autolock."""
        lan = Lan(self.cluster, ("m1",))
        self.shoal(
            "ingress", "on", f"--traefik={tool('traefik')}", "--floating-ip", lan.address
        )
        server = stack.enter_context(git_server(self.cluster.machine_address))
        app = GitApp(self.cluster, server, "blog")
        app.repository.push(project("one"))
        app.add()
        self.shoal("backup", f"{app.path}/backup")
        self.shoal("backup", "verify", f"{app.path}/backup")
        self.docker("swarm", "update", "--autolock")
        self._unlock_key = self.docker("swarm", "unlock-key", "-q")
        eventually((self.state / "manager/data.key").exists, lambda exists: not exists)
        return lan, app

    def _build(self, context: Path) -> None:
        steps = "FROM busybox\nCOPY a /\nRUN --mount=type=cache,dst=/c cp /a /c/a\n"
        write_files(context, {"Dockerfile": steps, "a": "a", ".dockerignore": "docker"})
        (context / "docker").mkdir()
        done = BuildKitClient(self.cluster, "m1", context / "docker").build(context, "built:1")
        assert done.returncode == 0, done.stderr

    def _deploy(self, folder: Path) -> None:
        labels = {"shoal.volumes.copies": "2", "shoal.volumes.size": "64m"}
        placed = {**_APP["deploy"], "placement": {"constraints": ["node.hostname==m1"]}}
        compose = {
            "services": {
                "db": _APP | {"volumes": ["rows:/data"]},
                "seeded": _APP | {"volumes": ["./data:/data"], "deploy": placed},
            },
            "volumes": {"rows": {"labels": labels}},
        }
        write_files(folder, {"compose.yaml": json.dumps(compose), "data/kept": "kept"})
        subprocess.run(["git", "init", "-q", folder], check=True)
        subprocess.run(["git", "-C", folder, "add", "."], check=True)
        self.shoal("deploy", "--name=shop", f"-f{folder}/compose.yaml")
        self.await_copies()
        assert self.inside("shop_db", "echo kept >/data/kept; sync /data/kept /data; echo 1")
        self.services |= {"shop_db": "/data/kept", "shop_seeded": "/data/kept"}

    def await_copies(self) -> None:
        volumes = partial(self.cluster.call, "m1", "/shoal/v1/replicated-volumes")
        eventually(volumes, lambda found: bool(found) and found[0]["State"] == "ok", 240)

    def inside(self, service: str, script: str) -> str:
        """Return a script's output in a service's container; "" if it has none."""
        for host in self.cluster.hosts:
            for container in self.cluster.containers_on(host, service):
                return self.cluster.run(
                    host, "exec", container, "sh", "-c", script
                ).stdout.strip()
        return ""

    def await_services(self) -> None:
        for service, file in self.services.items():
            eventually(partial(self.inside, service, f"cat {file}"), "kept".__eq__, 240, 0.3)

    def problems(self) -> str:
        """Return the text of the problems that the manager shows."""
        return json.dumps(self.cluster.call("m1", "/shoal/v1/problems"))

    def doctor(self) -> str:
        flags = (f"--state={self.state}", f"--run={self.cluster.run_directory('m1')}")
        done = subprocess.run(
            [
                *in_network_of(self.cluster, "m1"),
                *self.cluster.shoal,
                "doctor",
                "--quiet",
                *flags,
            ],
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        assert "checks passed" in done.stdout, done.stderr
        assert "the check failed" not in done.stdout
        return done.stdout

    def log(self) -> str:
        return (self.state / "host.log").read_text(errors="replace")

"""Docker Engine with Compose, and Shoal, behind the same commands."""

import json
import signal
import subprocess
import sys
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from scripts.benchmarks.tools.docker_engine import UNPACKED
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.e2e.docker_daemon import DockerDaemon, docker_daemon
from tests.polling import eventually
from tests.tools import tool


class Engine(ABC):
    """Runs commands in a project's directory, and watches the containers of its hosts."""

    name: str
    commands: Mapping[str, Sequence[str]]
    """The words of each command, by its name in Compose."""

    def __init__(self, hosts: Cluster, directory: Path) -> None:
        self.hosts = hosts
        self.directory = directory
        self.address = hosts.hosts["m1"]["address"]
        (directory / "config").mkdir(parents=True)
        self._environment = BuildKitClient(hosts, "m1", directory / "config").environment
        self._environment["HOME"] = str(directory)
        self._events = directory / "events"
        self._watchers: list[subprocess.Popen[bytes]] = []

    def run(
        self, app: str, command: str, words: Sequence[str], variables: Mapping[str, str]
    ) -> subprocess.CompletedProcess[str]:
        """Run a command of Compose, or its counterpart. `docker` is the same for both."""
        return subprocess.run(
            ["docker", *words] if command == "docker" else self.words(app, command, words),
            cwd=self.directory / app,
            env={**self._environment, **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    def running(self, app: str) -> Counter[str]:
        """Return the number of running containers of each service."""
        found = (
            self.service_of(app, container["Labels"])
            for host in self.hosts.hosts
            for container in self._containers(host)
        )
        return Counter(filter(None, found))

    def _containers(self, host: str) -> list[dict]:
        return eventually(
            lambda: self.hosts.call(host, "/containers/json"), lambda found: found is not None
        )

    def changes(self, app: str, action: str) -> list[str]:
        """Return the service of each `start` or `die` so far, in the order of time."""
        lines = self._events.read_text().split("\n")[:-1]
        events = sorted(map(json.loads, set(lines)), key=lambda event: event["timeNano"])
        found = (
            self.service_of(app, event["Actor"]["Attributes"])
            for event in events
            if event["Action"] == action
        )
        return list(filter(None, found))

    def reboot(self, *, is_power_cut: bool) -> None:
        self.unwatch()
        self._reboot(is_power_cut=is_power_cut)
        self.watch()

    def watch(self) -> None:
        """Record the containers' events since the boot. A daemon keeps too few to ask later."""
        filters = ("type=container", "event=start", "event=die")
        options = ["--format=json", "--since=1h", *(f"--filter={f}" for f in filters)]
        with self._events.open("ab") as file:
            for name, host in self.hosts.hosts.items():
                eventually(lambda name=name: self.hosts.call(name, "/info"))
                command = ["docker", "-H", host["docker_host"], "events", *options]
                self._watchers.append(subprocess.Popen(command, stdout=file))

    def unwatch(self) -> None:
        while self._watchers:
            watcher = self._watchers.pop()
            watcher.terminate()
            watcher.wait()

    @abstractmethod
    def words(self, app: str, command: str, words: Sequence[str]) -> list[str]: ...

    @abstractmethod
    def service_of(self, app: str, labels: Mapping[str, str]) -> str:
        """Return a container's service; empty for another app or a one-off container."""

    @abstractmethod
    def _reboot(self, *, is_power_cut: bool) -> None: ...


class Compose(Engine):
    name = "Docker"
    commands = {  # noqa: RUF012
        "up": ("up", "--detach", "--build"),
        "run": ("run", "--rm"),
        "scale": ("scale", "--no-deps"),
        "logs": ("logs", "--no-log-prefix"),
    }

    def __init__(self, hosts: Cluster, directory: Path, daemon: DockerDaemon) -> None:
        super().__init__(hosts, directory)
        self._daemon = daemon

    def words(self, app, command, words):
        # Compose 5 builds only if buildx knows its version, and conda-forge's does not.
        has_build = (self.directory / app / "Dockerfile").exists()
        compose = tool("docker-compose", "compose2" if has_build else "tools")
        return [str(compose), *self.commands.get(command, [command]), *words]

    def service_of(self, app, labels):
        is_ours = labels.get("com.docker.compose.project") == app
        is_service = is_ours and labels["com.docker.compose.oneoff"] == "False"
        return labels["com.docker.compose.service"] if is_service else ""

    def _reboot(self, *, is_power_cut):
        self._daemon.stop(signal.SIGKILL if is_power_cut else signal.SIGTERM)
        self._daemon.start()


class Shoal(Engine):
    name = "Shoal"
    commands = {  # noqa: RUF012
        "up": ("deploy",),
        "down": ("rm", "--yes"),
        "stop": ("app", "stop"),
        "start": ("app", "start"),
        "restart": ("app", "restart"),
        "logs": ("logs", "--no-log-prefix"),
    }

    def words(self, app, command, words):
        if command in ("stop", "start", "restart", "logs"):
            words = [f"{app}/{service}" for service in words]
        return [
            sys.executable,
            "-m",
            "shoal.cli",
            *self.commands.get(command, [command]),
            *words,
        ]

    def service_of(self, app, labels):
        is_ours = labels.get("com.docker.stack.namespace") == app
        name = labels.get("com.docker.swarm.service.name", "").removeprefix(f"{app}_")
        return name if is_ours and RUN_OF_LABEL not in labels else ""

    def _reboot(self, *, is_power_cut):
        [host] = self.hosts.hosts  # a second node would take over the tasks
        if is_power_cut:
            self.hosts.sandbox("kill", host)
            self.hosts.sandbox("start", host)
        else:
            self.hosts.reboot(host)


@contextmanager
def _sandbox(name: str, workers: int, *flags: str) -> Iterator[Cluster]:
    sandbox = Cluster(name)
    try:
        sandbox.up(1, workers, *flags)
        yield sandbox
    finally:
        sandbox.sandbox("down")


@contextmanager
def _watched(engine: Engine) -> Iterator[Engine]:
    try:
        engine.watch()
        yield engine
    finally:
        engine.unwatch()


@contextmanager
def compose_engine(name: str, directory: Path) -> Iterator[Engine]:
    """Run Docker Engine on a sandbox's host whose own daemons are stopped."""
    with _sandbox(name, 0, "--bare") as sandbox:
        sandbox.sandbox("stop", "m1")
        with docker_daemon(name, "m1", UNPACKED) as daemon:
            hosts = Cluster(name)
            hosts.plan = sandbox.plan
            hosts.hosts["m1"] = {**sandbox.hosts["m1"], "docker_host": daemon.socket}
            with _watched(Compose(hosts, directory, daemon)) as engine:
                yield engine


@contextmanager
def shoal_engine(name: str, directory: Path, workers: int) -> Iterator[Engine]:
    with _sandbox(name, workers) as sandbox, _watched(Shoal(sandbox, directory)) as engine:
        yield engine

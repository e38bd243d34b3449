"""An app of 0.3.0 keeps its tasks, names and connections while its hosts change versions."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of, pid_of, vip_of
from tests.polling import eventually
from tests.project_files import write_files
from tests.upgrade.connections import Connections, repeating
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import take, upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

APP = "shop"
UNCONSTRAINED = """
    x-base: &base
      image: busybox
      pull_policy: never
      stop_signal: KILL
      restart: always
      command: [sh, -c, 'mkdir -p /www; echo up >/www/index.html; exec httpd -f -h /www']
      deploy: &deploy {update_config: {monitor: 1ms}}
    x-member: &member
      <<: *base
      environment: {PEERS: "store1:80,store2:80,store3:80"}
    volumes: {one: {}, two: {}, three: {}}
    services:
      store1: {<<: *member, volumes: ["one:/data"]}
      store2: {<<: *member, volumes: ["two:/data"]}
      store3: {<<: *member, volumes: ["three:/data"]}
      site: {<<: *base, ports: ["8080:80"]}
      admin: {<<: *base, ports: ["ADDRESS:8081:80"]}
"""
ON_WORKERS = """
      db:
        <<: *base
        volumes: ["./config:/config"]
        deploy: {<<: *deploy, placement: {constraints: [node.hostname == w1]}}
      near:
        <<: *base
        deploy: {<<: *deploy, placement: {constraints: [node.hostname == w1]}}
      far:
        <<: *base
        deploy:
          update_config: {order: stop-first, monitor: 1ms}
          placement: {constraints: [node.hostname == w2]}
"""
HOSTS = {"db": "w1", "near": "w1", "far": "w2", "store1": "m1", "store2": "m1"}
CALLS = (
    *(("near", "db"), ("far", "db"), ("store1", "db")),
    *(("db", "near"), ("db", "far"), ("db", "store1")),
    ("store1", "store2"),
)
"""Clients and their servers."""


class Shop:
    """The app, with connections between its services."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.calls: dict[tuple[str, str], Connections] = {}
        self.addresses: dict[str, str] = {}
        self._containers: dict[str, str] = {}

    def create(self, release: Version) -> None:
        """Deploy, so that all services without constraints run on m1."""
        first = UNCONSTRAINED.replace("ADDRESS", self.cluster.hosts["m1"]["address"])
        write_files(self.folder, {"config/db.conf": "1"})
        for availability, text in (("pause", first), ("active", first + ON_WORKERS)):
            for host in ("w1", "w2"):
                self.cluster.docker(
                    "m1", "node", "update", "--availability", availability, host
                )
            write_files(self.folder, {"compose.yaml": text})
            self.deploy(release)
        self.run("db", "echo written >/config/state")
        self.addresses = {
            name: vip_of(self.cluster, f"{APP}_{name}", f"{APP}_default") for name in HOSTS
        }
        self.connect(*HOSTS)

    def shoal(self, client: Version, *words: str) -> str:
        done = subprocess.run(
            [client.shoal, *words],
            cwd=self.folder,
            env=os.environ | {"DOCKER_HOST": self.cluster.hosts["m1"]["docker_host"]},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        output = done.stdout + done.stderr
        assert done.returncode == 0, output
        return output

    def deploy(self, client: Version) -> str:
        return self.shoal(client, "deploy", "--name", APP, "--yes")

    def run(self, service: str, script: str) -> str:
        container = container_of(self.cluster, HOSTS[service], f"{APP}_{service}")
        words = ("exec", container, "sh", "-c", script)
        return self.cluster.docker(HOSTS[service], *words, check=False).strip()

    def connect(self, *started: str) -> None:
        """Open the connections from and to services that have new tasks."""
        pids = {name: pid_of(self.cluster, at, f"{APP}_{name}") for name, at in HOSTS.items()}
        for client, server in CALLS:
            if client not in started and server not in started:
                continue
            self._await_answer(client, server)
            if previous := self.calls.get((client, server)):
                previous.close()
            address = self.addresses[server]
            self.calls[client, server] = Connections(pids[client], pids[server], address)
        self._containers = self.cluster.containers()

    def restart(self, service: str) -> None:
        """Kill a service's container, and wait for its next task."""
        running = partial(self.cluster.containers_on, HOSTS[service], f"{APP}_{service}")
        (killed,) = running()
        self.cluster.docker(HOSTS[service], "kill", killed)
        eventually(running, lambda found: bool(found) and killed not in found)
        self.connect(service)
        self.check()

    @contextmanager
    def under_traffic(self) -> Iterator[None]:
        """Check that the block breaks no connection and restarts no container."""
        with repeating(self._check_connections):
            yield
            for client, server in CALLS:
                self._await_answer(client, server)
        self.check()

    def check_clients(self, *clients: Version) -> None:
        for client in clients:
            assert "No changes" in self.deploy(client)
            assert APP in self.shoal(client, "status")
        self.check()

    def check(self) -> None:
        self._check_connections()
        for port in (8080, 8081):
            assert self.cluster.get("m1", port) == "up\n"
        assert self.cluster.containers() == self._containers

    def _check_connections(self) -> None:
        for call, connections in self.calls.items():
            try:
                connections.check_lasting()
                connections.sources_of_new()
            except OSError as error:
                raise AssertionError(f"{call}: {error}") from error

    def _await_answer(self, client: str, server: str) -> None:
        eventually(partial(self.run, client, f"timeout 3 wget -qO- {server}"), "up".__eq__)


@pytest.fixture
def shop(third: Version, tmp_path: Path) -> Iterator[Shop]:
    with release_sandbox(third, 1, 2) as cluster:
        cluster.load("busybox-latest")
        found = Shop(cluster, tmp_path)
        try:
            found.create(third)
            yield found
        finally:
            for connections in found.calls.values():
                connections.close()


def test_app_runs_through_upgrade_and_downgrade(shop: Shop, eighth: Version) -> None:
    address = shop.addresses["db"]
    with shop.under_traffic():
        upgrade_directly(shop.cluster)
    shop.check_clients(TODAY, eighth)
    shop.restart("db")
    assert shop.run("db", "hostname -i") == address
    shop.restart("far")

    write_files(shop.folder, {"config/db.conf": "2"})
    shop.deploy(TODAY)
    assert shop.run("db", "cat /config/db.conf /config/state") == "2written"
    shop.connect("db")
    for (client, _), connections in shop.calls.items():
        if client != "near":  # it is start-first
            assert connections.sources_of_new() == {shop.addresses[client]}
    shop.check_clients(TODAY, eighth)

    for host in ("w1", "m1"):
        with shop.under_traffic():
            take(shop.cluster, host, eighth, manager="m1")
    assert shop.run("db", "hostname -i") == address
    shop.restart("db")
    assert shop.run("db", "cat /config/db.conf /config/state") == "2written"

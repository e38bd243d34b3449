"""The names of apps' services, and the stable address of a service with a single task."""

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of, vip_of
from tests.e2e.test_app_addresses import inside
from tests.e2e.test_compose_elements import shoal
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]

IDLE = "image: busybox, command: sleep 1000, stop_signal: KILL"
SHARED = "networks: {common: {external: true}}\n"
SHOP = f"""services:
  web:
    {{{IDLE}, networks: [default, common],
      deploy: {{placement: {{constraints: [node.hostname==m1]}}}}}}
  db: {{{IDLE}, deploy: {{replicas: 0}}}}
"""
BLOG = f"services: {{db: {{{IDLE}, networks: [common], deploy: {{replicas: 0}}}}}}\n"
APP = "stable"
COMPOSE = """
    x-base: &base {{image: busybox, pull_policy: never, stop_signal: KILL}}
    services:
      # Listens only on the address of its host name.
      db:
        <<: *base
        hostname: pg-{{{{.Task.Slot}}}}
        command: [sh, -c, 'eval "$$SERVE"; exec httpd -f -p $$(hostname -i):80']
        environment: {{SERVE: &serve "{serve}"}}
        ports: ["{port}:80"]
        deploy:
          update_config: {{order: stop-first, monitor: 1ms}}
          placement: {{constraints: ["{where}"]}}
      web:
        <<: *base
        image: {image}
        command: [sh, -c, 'eval "$$SERVE"; exec httpd -f']
        environment: {{SERVE: *serve}}
        deploy:
          update_config: {{monitor: 1ms}}
          placement: {{constraints: [node.hostname == m1]}}
"""
SERVE = (
    "mkdir -p /www/cgi-bin; cd /www; hostname >index.html;"
    " printf '#!/bin/sh\\necho; echo $$REMOTE_ADDR' >cgi-bin/peer; chmod +x cgi-bin/peer"
)
SIDECAR = """
      sidecar:
        <<: *base
        command: sleep 1000
        network_mode: service:db
        deploy: {update_config: {monitor: 1ms}}
"""
PORT = 18483


def test_db_resolves_to_the_stacks_own_service(cluster: Cluster) -> None:
    cluster.docker("m1", "network", "create", "-d", "overlay", "common")
    try:
        for name, text in (("blog", BLOG), ("shop", SHOP)):
            deploy = ("stack", "deploy", "--resolve-image", "never", "-c", "-", name)
            cluster.docker("m1", *deploy, stdin=f'version: "3.8"\n{text}{SHARED}')
        cluster.await_running("m1", "shop_web", 1)
        lookup = ("exec", container_of(cluster, "m1", "shop_web"), "nslookup", "-type=a", "db.")
        own = vip_of(cluster, "shop_db", "shop_default")
        eventually(
            lambda: cluster.docker("m1", *lookup, check=False), lambda s: own in s.split()
        )
    finally:
        cluster.run("m1", "stack", "rm", "blog", "shop")
        eventually(
            lambda: cluster.docker("m1", "network", "rm", "common", check=False),
            lambda output: "in use" not in output,
        )


class App:
    """An app with the single task `db`, and its client `web` on m1."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self._cluster, self._folder = cluster, folder
        self.web = partial(inside, cluster, "m1", f"{APP}_web")

    def deploy(self, where: str, image: str = "busybox", more: str = "") -> None:
        text = COMPOSE.format(serve=SERVE, port=PORT, where=where, image=image) + more
        write_files(self._folder, {"compose.yaml": text})
        shoal(self._cluster, "deploy", "--name", APP, "-f", str(self._folder / "compose.yaml"))

    def address(self, service: str) -> str:
        return vip_of(self._cluster, f"{APP}_{service}", f"{APP}_default")

    def resolve(self, name: str) -> list[str]:
        return self.web(f"nslookup -type=a {name}. | sed -n 's/^Address: //p'").split()

    def source(self, host: str, service: str = "db") -> str:
        """Return the address that `web` sees when the service's container calls it."""
        seen = inside(self._cluster, host, f"{APP}_{service}", "wget -qO- web/cgi-bin/peer")
        return seen.strip("[]").removeprefix("::ffff:")

    def check(self, host: str, address: str) -> None:
        """Check that `db` runs on the host, and has the address in every respect."""
        eventually(partial(self.web, f"timeout 2 wget -qO- {address}"), "pg-1".__eq__)
        own = "hostname -i; ip -o -4 address show eth0 | awk -F '[ /]+' '{print $4}'"
        assert inside(self._cluster, host, f"{APP}_db", own).split() == [address] * 2
        assert self.source(host) == address
        for name in ("db", "tasks.db", "pg-1", f"{APP}-db-1"):
            assert self.resolve(name) == [address]
        assert "name = pg-1\n" in self.web(f"nslookup {address}; echo .")
        eventually(lambda: self._cluster.get("m1", PORT).strip(), "pg-1".__eq__)


@pytest.fixture
def app(cluster: Cluster, tmp_path: Path) -> Iterator[App]:
    yield App(cluster, tmp_path)
    shoal(cluster, "app", "rm", "--yes", APP)
    for host in cluster.hosts:
        eventually(
            partial(cluster.docker, host, "ps", "-aqf", f"name={APP}_"), lambda ids: not ids
        )


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_address_stays_through_moves_restarts_and_scaling(cluster: Cluster, app: App) -> None:
    app.deploy("node.hostname == w1", more=SIDECAR)
    address = app.address("db")
    assert app.source("w1", "sidecar") == address
    app.deploy("node.hostname == m1", more=SIDECAR)
    app.check("m1", address)
    cluster.docker("m1", "restart", container_of(cluster, "m1", f"{APP}_db"))
    app.check("m1", address)
    cluster.sandbox("kill", "m1", "agent")
    eventually(lambda: cluster.run("m1", "ps").returncode, (0).__eq__)
    app.check("m1", address)

    first = cluster.containers_of(f"{APP}_db")
    cluster.docker("m1", "service", "scale", "-d", f"{APP}_db=3")
    names = ["pg-1", "pg-2", "pg-3"]
    balanced = f"for _ in $(seq 40); do wget -qO- {address}; done | sort -u"
    eventually(lambda: app.web(balanced).split(), names.__eq__)
    for slot, name in enumerate(names, 1):
        (own,) = app.resolve(f"{APP}-db-{slot}")
        assert own in app.resolve("tasks.db")
        assert app.web(f"for _ in 1 2 3 4 5; do wget -qO- {own}; done | sort -u") == name
    assert first.items() <= cluster.containers_of(f"{APP}_db").items()
    cluster.docker("m1", "service", "scale", "-d", f"{APP}_db=1")
    eventually(lambda: len(cluster.containers_of(f"{APP}_db")), (1).__eq__)
    assert (app.source("m1"), app.resolve("tasks.db")) == (address, [address])


@pytest.mark.slow
def test_first_task_of_an_image_with_a_volume_has_the_address(
    cluster: Cluster, app: App
) -> None:
    docker = f"docker -H {cluster.hosts['m1']['docker_host']}"
    copy = f"{docker} export plain | {docker} import -c 'VOLUME /data' - with-volume"
    cluster.docker("m1", "create", "--name", "plain", "busybox")
    try:
        subprocess.run(["sh", "-c", copy], check=True, capture_output=True)
    finally:
        cluster.docker("m1", "rm", "plain")
    app.deploy("node.hostname == w1", image="with-volume")
    assert app.web("hostname -i") == app.address("web")
    assert app.web("wget -qO- db/cgi-bin/peer") == app.address("web")


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(400)
def test_address_stays_after_the_loss_of_its_node(cluster: Cluster, app: App) -> None:
    app.deploy("node.role == worker")
    address = app.address("db")
    ((lost, _),) = cluster.tasks("m1", f"{APP}_db")
    other = "w2" if lost == "w1" else "w1"
    app.check(lost, address)
    cluster.sandbox("kill", lost)
    try:
        eventually(lambda: cluster.tasks("m1", f"{APP}_db"), [(other, "Running")].__eq__, 120)
        app.check(other, address)
    finally:
        cluster.sandbox("start", lost)
        eventually(lambda: cluster.node_state("m1", lost), "Ready".__eq__)
    app.check(other, address)

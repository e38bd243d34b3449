"""An app on the ingress of 0.3.0 is upgraded directly, and two of its hosts go back to 0.8.0.

In between, the cluster gets a floating IP, a trusted proxy, a DNS zone, a reboot schedule
and a git source.
"""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from manager.orchestration.scheduler.rebalance import STABLE_FOR
from scripts.benchmarks.load.visitor import visiting
from tests.e2e.cluster import Cluster
from tests.e2e.test_floating_ip import Lan
from tests.polling import eventually
from tests.project_files import write_files
from tests.servers.git_server import git_server
from tests.servers.knot import ZONE, Knot
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = pytest.mark.slow

HOSTS = ("m1", "w1", "w2")
DOMAIN, WEB, PROXY = f"shop.{ZONE}", "shop_web", "198.51.100.0/24"
SCHEDULE = "0 4 1 1 *"
COMPOSE = f"""
    services:
      web:
        image: demo/web:1
        pull_policy: never
        stop_signal: KILL
        restart: always
        expose: [80]
        x-shoal-domain: {DOMAIN}
        deploy: {{replicas: 2, update_config: {{order: start-first, monitor: 1ms}}}}
"""


class Shop:
    """The cluster, with both replicas of the app on m1."""

    def __init__(self, cluster: Cluster, knot: Knot, folder: Path) -> None:
        self.cluster, self.knot, self.folder = cluster, knot, folder
        self.lan = Lan(cluster, HOSTS)
        key = ("--server", knot.server, "--key-file", str(knot.key_file))
        self.features = {
            "reboot": ("node", "reboot", "--all", "--schedule", SCHEDULE, "--yes"),
            "floating": ("ingress", "on", "--floating-ip", self.lan.address),
            "proxy": ("ingress", "on", "--trusted-proxy", PROXY),
            "dns": ("dns", "connect", ZONE, "--provider", "rfc2136", *key),
        }

    def create(self, release: Version) -> None:
        self.shoal(release, "ingress", "on", "--traefik", str(tool("traefik")))
        write_files(self.folder, {"compose.yaml": COMPOSE})
        for host in HOSTS[1:]:
            self.lan.set_availability(host, "pause")
        self.deploy(release)
        for host in HOSTS[1:]:
            self.lan.set_availability(host, "active")
        for host in HOSTS:
            self.await_site(self.cluster.hosts[host]["address"])

    def shoal(self, client: Version, *words: str, status: int = 0) -> str:
        socket = self.cluster.hosts["m1"]["docker_host"]
        done = subprocess.run(
            [client.shoal, *words],
            cwd=self.folder,
            env=os.environ | {"DOCKER_HOST": socket},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        output = done.stdout + done.stderr
        print(f"$ shoal-{client.number}", *words, f"\n{output}")  # noqa: T201 - for -s
        assert done.returncode == status, output
        return output

    def deploy(self, client: Version) -> str:
        return self.shoal(client, "deploy", "--name", "shop", "--yes")

    def await_site(self, address: str) -> None:
        with visiting(address, DOMAIN, rate=2) as visitor:
            eventually(partial(visitor.first_success_after, 0.0), bool, seconds=120)

    def start(self, host: str, version: Version) -> None:
        self.cluster.shoal = (str(version.shoal),)
        try:
            self.cluster.sandbox("start", host)
        finally:
            self.cluster.shoal = (str(TODAY.shoal),)
        eventually(
            lambda: self.cluster.call("m1", "/shoal/v1/upgrade"),
            lambda status: status and _version_of(host, status) == version.number,
        )
        self.await_site(self.cluster.hosts[host]["address"])

    def switch(self, host: str, version: Version) -> None:
        self.cluster.sandbox("stop", host)
        self.start(host, version)

    def await_traefik(self, host: str) -> None:
        def is_running(status: dict) -> bool:
            return (host, "running") in ((row["Name"], row["State"]) for row in status["Hosts"])

        eventually(partial(self.cluster.containers_on, host, "shoal-ingress"), bool)
        eventually(partial(self.cluster.call, "m1", "/shoal/v1/ingress"), is_running)

    def check_features_are_on(self) -> None:
        status = self.shoal(TODAY, "ingress", "status")
        assert f"--trusted-proxy {PROXY}" in status
        assert f"The floating IP {self.lan.address} is held by" in status
        assert SCHEDULE in self.shoal(TODAY, "node", "reboot", "--status")
        assert DOMAIN in self.shoal(TODAY, "dns", "ls")
        self.await_site(self.lan.address)


def _version_of(host: str, status: dict) -> str:
    return next(node["version"] for node in status["nodes"] if node["hostname"] == host)


@pytest.fixture
def shop(third: Version, tmp_path: Path) -> Iterator[Shop]:
    with release_sandbox(third, 1, 2, "--mesh") as cluster:
        cluster.load("demo-web-1")
        with closing(Knot(cluster.machine_address)) as knot:
            knot.start()
            found = Shop(cluster, knot, tmp_path)
            found.create(third)
            yield found


def use_the_new_client(shop: Shop) -> None:
    new = partial(shop.shoal, TODAY)
    assert "shop" in new("status")
    assert "w2" in new("node", "ls")
    assert DOMAIN in new("ingress", "status")
    assert "listens" in new("logs", "shop")
    new("node", "label", "w2", "rack=2")
    new("node", "drain", "--wait", "w2")
    new("node", "activate", "w2")
    shop.await_traefik("w2")


def upgrade(shop: Shop) -> None:
    """The replicas are spread only by the first deploy after the upgrade."""
    cluster = shop.cluster
    assert len(cluster.containers_on("m1", WEB)) == 2
    running = cluster.containers()
    upgrade_directly(cluster)
    for host in HOSTS:
        shop.await_site(cluster.hosts[host]["address"])
    shop.shoal(TODAY, "ingress", "on")
    time.sleep(STABLE_FOR.total_seconds() + 10)  # rebalancing would have begun
    assert cluster.containers() == running

    assert "No changes" in shop.deploy(TODAY)
    eventually(partial(cluster.containers_on, "m1", WEB), lambda left: len(left) == 1, 120)


def use_the_new_features(shop: Shop) -> None:
    for feature in ("proxy", "floating", "dns", "reboot"):
        shop.shoal(TODAY, *shop.features[feature])
    shop.shoal(TODAY, "dns", "add", DOMAIN)
    assert shop.knot.ask(DOMAIN) == {shop.lan.address}
    assert "Rebooted 1 node." in shop.shoal(TODAY, "node", "reboot", "m1", "--yes")
    assert shop.lan.settled() != "m1"


def deploy_from_git(shop: Shop) -> None:
    """The commit has what 0.3.0 deployed, so nothing restarts."""
    running = shop.cluster.containers_of(WEB)
    with git_server(shop.cluster.machine_address) as server:
        repository = server.create("shop", is_public=True)
        repository.push({"compose.yaml": (shop.folder / "compose.yaml").read_text()})
        add = ("git", "add", "shop", repository.https_url, f"--ca={server.ca}")
        assert "No changes" in shop.shoal(TODAY, *add)
    assert shop.cluster.containers_of(WEB) == running


def use_the_old_client(shop: Shop, release: Version) -> None:
    entry = partial(shop.cluster.containers_of, "shoal-ingress")
    traefiks, old = entry(), partial(shop.shoal, release)
    assert "shop" in old("status")
    assert "w2" in old("node", "ls")
    assert DOMAIN in old("ingress", "status")
    old("ingress", "on", "--email", "admin@example.com")
    assert "No changes" in shop.deploy(release)
    write_files(shop.folder, {"compose.yaml": COMPOSE + "        environment: {EDITED: 1}\n"})
    assert "No changes" not in shop.deploy(release)
    old("logs", "shop")
    shop.check_features_are_on()
    assert entry() == traefiks


def go_back(shop: Shop, release: Version) -> None:
    """The floating IP's holder and the manager go back and forward, and nothing restarts."""
    cluster, lan = shop.cluster, shop.lan
    holder = lan.settled()
    running, records = cluster.containers(), shop.knot.records()
    for version in (release, TODAY):
        for host in (holder, "m1"):
            shop.switch(host, version)
        shop.check_features_are_on()
        assert lan.settled() == holder
        assert (cluster.containers(), shop.knot.records()) == (running, records)


@pytest.mark.root
@pytest.mark.e2e
@pytest.mark.timeout(1800)
def test_app_on_the_ingress_through_upgrade_and_downgrade(shop: Shop, eighth: Version) -> None:
    upgrade(shop)
    use_the_new_client(shop)
    deploy_from_git(shop)
    use_the_new_features(shop)
    use_the_old_client(shop, eighth)
    go_back(shop, eighth)
    for host in HOSTS:
        assert "Traceback" not in shop.cluster.log(host)

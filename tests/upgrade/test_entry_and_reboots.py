"""An app on the ingress of 0.3.0, while its hosts go to this version and two of them go back.

In between, the cluster gets a floating IP, a trusted proxy, a DNS zone, a reboot schedule
and a git source.
"""

import json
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
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedClusters,
    SavedNode,
    edit_clusters,
)
from tests.e2e.cluster import Cluster
from tests.e2e.test_floating_ip import SERVICE, Lan
from tests.polling import eventually
from tests.project_files import write_files
from tests.servers.git_server import git_server
from tests.servers.knot import ZONE, Knot
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.versions import TODAY, Version

pytestmark = pytest.mark.release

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

    def __init__(self, cluster: Cluster, knot: Knot, folder: Path, old: Version) -> None:
        self.cluster, self.knot, self.folder, self.old = cluster, knot, folder, old
        self.lan = Lan(cluster, HOSTS)
        key = ("--server", knot.server, "--key-file", str(knot.key_file))
        self.features = {
            "reboot": ("node", "reboot", "--all", "--schedule", SCHEDULE, "--yes"),
            "floating": ("ingress", "on", "--floating-ip", self.lan.address),
            "proxy": ("ingress", "on", "--trusted-proxy", PROXY),
            "dns": ("dns", "connect", ZONE, "--provider", "rfc2136", *key),
            "git": ("git", "add", "shop", f"git://{cluster.machine_address}/shop.git"),
            "review": ("deploy", "--name", "shop", "--review", "pr-1"),
        }

    def create(self) -> None:
        self.shoal(self.old, "ingress", "on", "--traefik", str(tool("traefik")))
        write_files(self.folder, {"compose.yaml": COMPOSE})
        for host in HOSTS[1:]:
            self.lan.set_availability(host, "pause")
        self.deploy(self.old)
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

    def upgrade(self, host: str) -> None:
        before = self.cluster.containers()
        self.switch(host, TODAY)
        assert self.cluster.containers() == before

    def reboot(self, host: str, version: Version) -> str:
        """Shut a host down and boot it; return the log of its shutdown."""
        known = len(self.cluster.log(host))
        self.cluster.reboot(host, stays_off=True)
        logged = self.cluster.log(host)[known:]
        self.start(host, version)
        self.await_traefik(host)
        return logged

    def await_traefik(self, host: str) -> None:
        def is_running(status: dict) -> bool:
            return (host, "running") in ((row["Name"], row["State"]) for row in status["Hosts"])

        eventually(partial(self.cluster.containers_on, host, "shoal-ingress"), bool)
        eventually(partial(self.cluster.call, "m1", "/shoal/v1/ingress"), is_running)

    def check_refused(self, *features: str) -> None:
        for feature in features:
            assert "upgrade" in self.shoal(TODAY, *self.features[feature], status=1)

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
        cluster.shoal = (str(TODAY.shoal),)
        cluster.load("demo-web-1")
        with closing(Knot(cluster.machine_address)) as knot:
            knot.start()
            found = Shop(cluster, knot, tmp_path, third)
            found.create()
            yield found


def use_the_new_client(shop: Shop) -> None:
    """Users upgrade their own machine first."""
    new = partial(shop.shoal, TODAY)
    assert "shop" in new("status")
    assert "w2" in new("node", "ls")
    assert DOMAIN in new("ingress", "status")
    assert "listens" in new("logs", "shop")
    assert "No changes" in shop.deploy(TODAY)
    new("node", "label", "w2", "rack=2")
    new("node", "drain", "--wait", "w2")
    new("node", "activate", "w2")
    shop.await_traefik("w2")


def upgrade_host_by_host(shop: Shop) -> None:
    cluster = shop.cluster
    on_manager = cluster.containers_on("m1", WEB) | cluster.containers_on("m1", "shoal-ingress")
    assert len(on_manager) == 3
    shop.upgrade("w1")
    shop.check_refused(*shop.features)
    assert "the manager's version moves no tasks" in shop.reboot("w1", TODAY)
    shop.upgrade("m1")
    shop.check_refused("reboot", "floating")  # the others need only the managers
    assert "moves" not in shop.reboot("w2", shop.old)
    shop.upgrade("w2")
    running = cluster.containers()
    assert on_manager.items() <= running.items()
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


def use_the_old_client(shop: Shop) -> None:
    entry = partial(shop.cluster.containers_of, "shoal-ingress")
    traefiks, old = entry(), partial(shop.shoal, shop.old)
    assert "shop" in old("status")
    assert "w2" in old("node", "ls")
    assert DOMAIN in old("ingress", "status")
    old("ingress", "on", "--email", "admin@example.com")
    assert "No changes" in shop.deploy(shop.old)
    write_files(shop.folder, {"compose.yaml": COMPOSE + "        environment: {EDITED: 1}\n"})
    assert "No changes" not in shop.deploy(shop.old)
    old("logs", "shop")
    shop.check_features_are_on()
    assert entry() == traefiks


def go_back(shop: Shop, step: Version) -> None:
    """Nothing is turned off first. The worker gives the address up; the manager freezes all."""
    cluster, lan = shop.cluster, shop.lan
    holder = lan.settled()
    shop.switch(holder, step)
    shop.switch(holder, shop.old)
    lan.holder_after(holder)
    eventually(partial(cluster.containers_on, holder, SERVICE), lambda left: not left)
    shop.check_features_are_on()

    running, records = cluster.containers(), shop.knot.records()
    shop.switch("m1", step)
    shop.switch("m1", shop.old)
    assert "No changes" in shop.deploy(shop.old)
    shop.await_site(lan.address)
    assert (cluster.containers(), shop.knot.records()) == (running, records)
    assert len(lan.holders()) == 1

    cluster.docker("m1", "service", "rm", SERVICE)  # as docs/upgrade-from-older.md advises
    eventually(lan.holders, lambda left: not left)
    for host in ("m1", holder):
        shop.switch(host, TODAY)
    lan.settled()
    shop.check_features_are_on()


@pytest.mark.root
@pytest.mark.e2e
@pytest.mark.timeout(1800)
def test_app_on_the_ingress_through_upgrade_and_downgrade(shop: Shop, fourth: Version) -> None:
    use_the_new_client(shop)
    upgrade_host_by_host(shop)
    deploy_from_git(shop)
    use_the_new_features(shop)
    use_the_old_client(shop)
    go_back(shop, fourth)
    for host in HOSTS:
        assert "Traceback" not in shop.cluster.log(host)


def test_both_clients_share_the_saved_clusters(third: Version, tmp_path: Path) -> None:
    environment = os.environ | {"XDG_CONFIG_HOME": str(tmp_path)}
    first, second = (
        SavedNode(node_id=name, name=name, url=f"ssh://root@{name}", is_manager=True)
        for name in ("a", "b")
    )
    with edit_clusters(environment) as saved:
        saved.clusters.append(
            SavedCluster(name="prod", id="c", nodes=[first], learned=[second], stamp="seen")
        )
    run = partial(subprocess.check_output, env=environment)
    run([third.shoal, "cluster", "use", "prod"])
    for client in (third, TODAY):
        listed = json.loads(run([client.shoal, "cluster", "ls", "--json"]))
        assert listed == [{"Name": "prod", "Default": True, "Managers": [first.url]}]
    # Without the stamp, the next command learns the other manager again.
    assert SavedClusters.load(environment).named("prod").stamp == ""

"""`shoal volume replicate`, `move`, `promote` and `rm`, and a drain, keep a volume's files."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shoal.cli.sandbox.registry import DEFAULT_BASE
from tests.e2e.backup_client import shoal
from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

COMPOSE = """
name: shop
services:
  db:
    image: busybox
    pull_policy: never
    command: sleep 100000
    stop_signal: SIGKILL
    volumes: [data:/data]
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 1s}
volumes:
  data: {labels: {%s}}
"""
LABELS = "shoal.volumes.copies: 2, shoal.volumes.size: 64m"
FILL = """
cd /data; mkdir -m 750 dir; head -c 3000000 /dev/urandom >dir/file; ln dir/file link
ln -s dir/file symlink; chown -R 70:71 dir .; sync dir/file dir .
"""
DESCRIBE = "cd /data; stat -c '%n %u %g %a %F' . $(find * | sort); md5sum link symlink dir/*"
OTHER = {"w1": "w2", "w2": "w1"}


class Shop:
    """An app with one volume, on a cluster of one manager and two workers."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self._file = directory / "compose.yaml"

    def shoal(self, *words: str, status: int = 0) -> str:
        return shoal(self.cluster, "m1", *words, status=status)

    def deploy(self, labels: str, *flags: str, status: int = 0) -> str:
        self._file.write_text(COMPOSE % labels)
        return self.shoal("deploy", "-f", str(self._file), *flags, status=status)

    def status(self) -> Any:
        return next(iter(self.cluster.call("m1", "/shoal/v1/replicated-volumes") or ()), {})

    def settle(self, state: str = "ok") -> None:
        eventually(self.status, lambda status: status.get("State") == state, 180)

    def run(self, host: str, script: str) -> str:
        """Run a script in the service's container, once that runs on `host`."""
        wanted = [(host, "Running")]
        eventually(lambda: self.cluster.tasks("m1", "shop_db"), lambda t: t == wanted, 180)
        (container,) = self.cluster.containers_on(host, "shop_db")
        return self.cluster.docker(host, "exec", container, "sh", "-ec", script)

    def images(self, host: str) -> list[Path]:
        state = self.cluster.run_directory(host).with_name("state")
        return list(state.glob("replicated/images/*/image"))

    def node(self) -> str:
        """Return the node on which the service runs, once it does."""
        tasks = eventually(
            lambda: self.cluster.tasks("m1", "shop_db"),
            lambda tasks: [state for _, state in tasks] == ["Running"],
            180,
        )
        return tasks[0][0]


@pytest.fixture
def shop(images: None, tmp_path: Path) -> Iterator[Shop]:
    cluster = Cluster(f"convert{os.getpid() % 10000}")
    down = (*cluster.shoal, "sandbox", "down", "--name", cluster.name)
    with watchdog(DEFAULT_BASE / cluster.name, 850, down):
        try:
            cluster.up(1, 2)
            cluster.load("busybox-latest")
            yield Shop(cluster, tmp_path)
        finally:
            cluster.sandbox("down")


def interrupt_conversion(shop: Shop, host: str) -> None:
    """Kill the command and the volume's agent as soon as the conversion has begun."""
    manager = shop.cluster.hosts["m1"]["docker_host"]
    command = [*shop.cluster.shoal, "-H", manager, "volume", "replicate", "shop/data"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL) as running:
        try:
            eventually(shop.status, lambda status: bool(status.get("Copies")), pause=0.05)
        finally:
            running.kill()
    shop.cluster.sandbox("kill", host, "agent")


def test_files_survive_conversion_move_drain_and_conversion_back(shop: Shop) -> None:
    shop.deploy("")
    first = shop.node()
    shop.run(first, FILL)
    files = shop.run(first, DESCRIBE)
    assert "run `shoal volume replicate shop_data`" in shop.deploy(LABELS, status=1)
    shop.deploy(LABELS, "--accept", "volume-unchanged")
    assert shop.status() == {}

    interrupt_conversion(shop, first)
    shop.settle()
    assert shop.run(shop.node(), DESCRIBE) == files
    (listed,) = json.loads(shop.shoal("volume", "ls", "--json", "--no-size"))
    assert listed["App"] == "shop"
    assert {copy["Hostname"] for copy in listed["Replication"]["Copies"]} == {"w1", "w2"}

    first = shop.node()
    second = OTHER[first]
    assert f"Moved shop_data to {second}" in shop.shoal(
        "volume", "move", "shop/data", "--to", second
    )
    assert shop.run(second, DESCRIBE) == files
    files = shop.run(second, f"echo later >/data/dir/later; sync /data/dir/later; {DESCRIBE}")

    shop.settle()
    shop.cluster.docker("m1", "node", "update", "--availability=drain", second)
    assert shop.run(first, DESCRIBE) == files
    shop.cluster.docker("m1", "node", "update", "--availability=active", second)

    assert "`shoal volume replicate shop_data --off`" in shop.shoal("rollback", "shop")
    assert shop.run(shop.node(), DESCRIBE) == files
    shop.settle()
    assert "is a plain volume again" in shop.shoal("volume", "replicate", "shop/data", "--off")
    first = shop.node()
    second = OTHER[first]
    assert shop.run(first, DESCRIBE) == files
    assert shop.status() == {}
    eventually(
        lambda: shop.cluster.docker(second, "volume", "ls", "-q"), lambda names: not names
    )


@pytest.mark.slow
def test_stale_copy_is_used_only_when_promoted(shop: Shop) -> None:
    shop.cluster.docker("w1", "volume", "create", "unused")
    assert "unused is replicated on w1 and" in shop.shoal(
        "volume", "replicate", "unused", "--size=32m"
    )
    assert "Removed volume unused" in shop.shoal("volume", "rm", "unused")
    assert "shop_data is new, and gets a copy on two nodes" in shop.deploy(LABELS)
    first = shop.node()
    second = OTHER[first]
    shop.run(first, FILL)
    files = shop.run(first, DESCRIBE)
    shop.settle()
    shop.cluster.sandbox("kill", second)
    shop.run(first, "echo lost >/data/dir/lost; sync /data/dir/lost")
    shop.cluster.sandbox("kill", first)
    shop.cluster.sandbox("start", second)
    promote = ("volume", "promote", "shop_data", "--node", second)
    eventually(shop.status, lambda status: " ".join(promote) in status.get("Message", ""), 180)
    assert "add --yes" in shop.shoal(*promote, status=1)

    assert "all later writes are lost for good" in shop.shoal(*promote, "--yes")
    assert shop.run(second, DESCRIBE) == files
    assert "one copy only" in shop.shoal("volume", "ls")
    assert "in use by service shop_db" in shop.shoal("volume", "rm", "shop/data", status=1)
    said = shop.shoal("app", "rm", "shop", "--volumes", "--yes", status=1)
    assert "removed volume shop_data on" in said
    assert f"db may still run on {first}" in said
    assert shop.images(first)
    shop.cluster.sandbox("start", first)
    eventually(lambda: shop.images(first) + shop.images(second), lambda left: not left, 180)

"""A replicated volume through restarts, power cuts and partitions, on two real workers.

Heartbeats are slow unless a test waits for a failover, so that a busy machine causes none.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.volume_watchdog import watchdog

WORKERS = ("w1", "w2")
PATIENCE = 180
SLOW_HEARTBEAT = "20s"

pytestmark = [
    pytest.mark.root,
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(3 * PATIENCE),
]


class Database:
    """A service on a replicated volume, and the files that it has synced there."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.synced: list[str] = []

    def create(self, constraint: str = "node.role==worker") -> None:
        labels = "volume-label=shoal.volumes.copies=2,volume-label=shoal.volumes.size=64m"
        self.cluster.docker(
            "m1",
            *("service", "create", "-d", "--no-resolve-image", "--init", "--name", "db"),
            *(f"--constraint={constraint}", "--restart-delay=200ms"),
            *("--mount", f"source=data,target=/data,{labels}", "busybox", "sleep", "9999"),
        )

    def status(self) -> dict[str, Any]:
        return next(iter(self.cluster.call("m1", "/shoal/v1/replicated-volumes") or [{}]))

    def await_two_copies(self) -> tuple[str, str]:
        """Wait until both copies are current and the service runs; return both nodes."""
        status = eventually(self.status, lambda s: s.get("State") == "ok", PATIENCE)
        primary, secondary = (copy["Hostname"] for copy in status["Copies"])
        self.await_container(primary)
        return primary, secondary

    def containers(self, node: str) -> list[str]:
        return list(self.cluster.containers_on(node, "db"))

    def await_container(self, node: str) -> str:
        return eventually(lambda: self.containers(node), bool, PATIENCE)[0]

    def shell(self, node: str, script: str) -> str:
        return self.cluster.docker(
            node, "exec", self.await_container(node), "sh", "-ec", script
        )

    def write(self, node: str, name: str) -> None:
        self.shell(node, _write(name))
        self.synced.append(name)

    def check(self, node: str) -> None:
        """Assert that a node's container sees everything that was synced."""
        assert self.shell(node, "cat /data/log").split() == self.synced

    def set_heartbeat(self, period: str) -> None:
        self.cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", period)

    def fail_over(
        self, cut: Callable[[str], object], undo: Callable[[str], object]
    ) -> tuple[str, str]:
        """Cut the primary off, and wait for the promotion; return the old and the new one."""
        for _ in range(3):
            primary, secondary = self.await_two_copies()
            self.set_heartbeat("2s")
            cut(primary)
            copies = eventually(
                lambda: {copy["Hostname"]: copy for copy in self.status().get("Copies", ())},
                lambda found: any(
                    copy["State"] in ("stale", "syncing") for copy in found.values()
                ),
                PATIENCE,
            )
            self.set_heartbeat(SLOW_HEARTBEAT)
            if copies[secondary]["State"] == "primary":
                return primary, secondary
            undo(primary)  # the machine is so busy that the secondary was dropped first
        raise AssertionError(f"no failover: {self.status()}")

    def state(self, node: str) -> Path:
        return self.cluster.run_directory(node).parent / "state"

    def snapshot(self, node: str, directory: Path) -> Callable[[], None]:
        """Save a node's copy; return a function that puts it back while the node is off."""
        live = self.state(node) / "replicated"
        saved = directory / node
        subprocess.run(("cp", "-ax", "--sparse=always", live, saved), check=True)

        def go_back() -> None:
            shutil.rmtree(live)
            subprocess.run(("cp", "-ax", "--sparse=always", saved, live), check=True)

        return go_back

    def marks(self) -> set[str]:
        """Return the marks that the nodes have saved."""
        files = (f for node in WORKERS for f in self.state(node).glob("replicated/states/*"))
        return {mark for f in files for mark in re.findall('"mark":"(.*?)"', f.read_text())}

    def comparisons(self) -> int:
        """Return how often a primary has had to compare the images."""
        logs = "".join((self.state(node) / "host.log").read_text() for node in WORKERS)
        return logs.count('"compared": true')


def _write(name: str) -> str:
    return f"echo {name} | dd of=/data/log oflag=append conv=notrunc,fsync"


@pytest.fixture(scope="module")
def database(images: None) -> Iterator[Database]:
    cluster = Cluster(f"v{os.getpid() % 100000}")
    try:
        cluster.up(1, 2)
        for node in WORKERS:
            cluster.docker(node, "load", "-qi", str(ROOT / "build/images/busybox-latest.tar"))
        found = Database(cluster)
        found.set_heartbeat(SLOW_HEARTBEAT)
        found.create()
        found.write(found.await_two_copies()[0], "first")
        yield found
    finally:
        cluster.sandbox("down")


@pytest.fixture(autouse=True)
def _watchdog(database: Database) -> Iterator[None]:
    with watchdog(database.state("w1").parents[1], 2 * PATIENCE):
        yield


def test_reboot_of_the_primary_swaps_the_roles_first(database: Database) -> None:
    """Heartbeats are too slow for a failover."""
    primary, secondary = database.await_two_copies()
    database.write(primary, "before-reboot")
    database.cluster.reboot(primary, stays_off=True)
    assert database.containers(secondary)
    database.cluster.sandbox("start", primary)
    assert database.await_two_copies() == (secondary, primary)
    database.check(secondary)


def test_agent_restarts_leave_the_container_and_its_volume_running(database: Database) -> None:
    primary, secondary = database.await_two_copies()
    container = database.await_container(primary)

    database.cluster.sandbox("kill", secondary, "agent")
    database.write(primary, "during-restart")
    database.cluster.sandbox("kill", primary, "agent")

    eventually(lambda: database.cluster.call(primary, "/info"), bool, PATIENCE)
    assert database.await_two_copies() == (primary, secondary)
    database.write(primary, "after-restart")
    database.check(primary)
    assert database.containers(primary) == [container]


def test_writes_go_on_without_the_secondary_which_catches_up_by_changed_blocks(
    database: Database,
) -> None:
    primary, secondary = database.await_two_copies()
    container, comparisons = database.await_container(primary), database.comparisons()

    database.cluster.sandbox("kill", secondary)
    database.write(primary, "alone")
    eventually(database.status, lambda now: now.get("State") == "one copy only", PATIENCE)
    database.cluster.sandbox("start", secondary)

    assert database.await_two_copies() == (primary, secondary)
    assert database.containers(primary) == [container]
    assert database.comparisons() == comparisons


def test_secondary_takes_over_with_every_synced_write_after_a_power_cut(
    database: Database,
) -> None:
    database.write(database.await_two_copies()[0], "before-power-cut")

    sandbox = database.cluster.sandbox
    primary, secondary = database.fail_over(partial(sandbox, "kill"), partial(sandbox, "start"))
    database.check(secondary)
    database.write(secondary, "after-failover")
    database.cluster.sandbox("start", primary)

    assert database.await_two_copies() == (secondary, primary)


def test_cut_off_primary_acknowledges_nothing_and_is_fenced_when_it_returns(
    database: Database,
) -> None:
    cluster = database.cluster
    primary, secondary = database.fail_over(
        lambda node: cluster.sandbox("link", node, "down"),
        lambda node: cluster.sandbox("link", node, "up"),
    )
    docker = ("docker", "-H", cluster.hosts[primary]["docker_host"])
    write = (*docker, "exec", database.await_container(primary), "sh", "-ec", _write("lost"))

    with subprocess.Popen(write, stderr=subprocess.DEVNULL) as writer:
        try:
            database.check(secondary)
            database.write(secondary, "after-partition")
            assert writer.poll() is None
        finally:
            cluster.sandbox("link", primary, "up")
        assert writer.wait(PATIENCE) != 0

    eventually(lambda: database.containers(primary), lambda found: not found, PATIENCE)
    assert database.await_two_copies() == (secondary, primary)
    database.check(secondary)


def test_volume_has_every_synced_write_after_a_power_cut_of_both_nodes(
    database: Database,
) -> None:
    primary, secondary = database.await_two_copies()
    database.write(primary, "before-blackout")

    for node in (primary, secondary):
        database.cluster.sandbox("kill", node)
    for node in (secondary, primary):
        database.cluster.sandbox("start", node)

    eventually(lambda: [n for n in WORKERS if database.containers(n)], bool, PATIENCE)
    database.check(database.await_two_copies()[0])


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_copy_from_a_snapshot_waits_for_the_newer_one_and_loses_no_write(
    database: Database, role: str, tmp_path: Path
) -> None:
    cluster = database.cluster
    primary, secondary = database.await_two_copies()
    older, newer = (primary, secondary) if role == "primary" else (secondary, primary)
    go_back = database.snapshot(older, tmp_path)
    for name in ("after-snapshot", "reported"):
        before = database.marks()
        database.write(primary, f"{name}-{role}")
        eventually(database.marks, before.isdisjoint, PATIENCE)

    for node in (older, newer):
        cluster.sandbox("kill", node)
    go_back()
    cluster.sandbox("start", older)
    database.set_heartbeat("2s")

    eventually(database.status, lambda s: s.get("State") == "unavailable", PATIENCE)
    database.set_heartbeat(SLOW_HEARTBEAT)
    status = eventually(database.status, lambda s: "snapshot" in s["Message"], PATIENCE)
    assert f"the disk of {older} has returned" in status["Message"]
    assert f"bring {newer} back, which loses nothing" in status["Message"]
    assert not database.containers(older)
    cluster.sandbox("start", newer)
    assert database.await_two_copies() == (newer, older)
    database.check(newer)
    sandbox = cluster.sandbox
    database.check(database.fail_over(partial(sandbox, "kill"), partial(sandbox, "start"))[1])
    cluster.sandbox("start", newer)


def test_volume_grows_when_it_is_nearly_full(database: Database) -> None:
    primary, _ = database.await_two_copies()
    status = database.status()
    missing = int(0.85 * status["Size"]) - status["Used"]

    # A host that cannot grow a mounted file system restarts the container meanwhile.
    fill = ("fallocate", "-l", str(missing), "/data/filler")
    database.cluster.run(primary, "exec", database.await_container(primary), *fill)

    eventually(database.status, lambda now: now.get("Size", 0) >= 2 * status["Size"], PATIENCE)
    primary, _ = database.await_two_copies()
    database.shell(primary, f"fallocate -l {status['Size'] // 2} /data/more")
    database.check(primary)


def test_removed_volume_leaves_nothing_on_either_node(database: Database) -> None:
    cluster = database.cluster
    database.await_two_copies()
    cluster.docker("m1", "service", "rm", "db")

    def remove() -> int:
        manager = ("--unix-socket", str(cluster.run_directory("m1") / "docker.sock"))
        url = "http://docker/shoal/v1/replicated-volumes/data"
        return subprocess.run(
            ("curl", "-sf", "-XDELETE", *manager, url), check=False
        ).returncode

    def leftovers() -> list[Path]:
        patterns = ("replicated/images/*", "replicated/states/*", "volumes/data")
        return [f for n in WORKERS for p in patterns for f in database.state(n).glob(p)]

    eventually(remove, lambda code: code == 0, PATIENCE)
    eventually(leftovers, lambda files: not files, PATIENCE)
    assert not [d for n in WORKERS for d in cluster.run_directory(n).glob("replicated/*/*")]

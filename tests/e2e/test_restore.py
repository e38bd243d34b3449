"""A backup is restored under running hosts, whose tasks have changed since."""

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import ROOT, Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.fixture
def hosts(images: None) -> Iterator[Cluster]:
    found = Cluster(f"r{os.getpid() % 100000}")
    try:
        found.up(1, 2, "--bare")
        found.docker("w1", "load", "-q", "-i", str(ROOT / "build/images/busybox-latest.tar"))
        yield found
    finally:
        found.sandbox("down")


def create(hosts: Cluster, name: str, *flags: str) -> None:
    common = ("-d", "--no-resolve-image", "--init", "--constraint=node.hostname==w1")
    program = ("busybox", "sleep", "9999")
    hosts.docker("m1", "service", "create", *common, "--name", name, *flags, *program)


def await_replaced(hosts: Cluster, manager: str, service: str, before: dict[str, str]) -> None:
    """Wait until the containers on w1 are replaced and the manager reports it."""
    listing = ("ps", "-q", "--no-trunc", "--filter", f"name={service}.")
    eventually(
        lambda: set(hosts.docker("w1", *listing).split()),
        lambda now: len(now) == len(before) and now.isdisjoint(before),
    )
    hosts.await_running(manager, service, len(before))


def known_managers(hosts: Cluster, host: str) -> int:
    return len(
        hosts.call(host, "/shoal/v1/host/assignments")["assignments"]["managers"]["managers"]
    )


def is_stored(done: CompletedProcess[str]) -> bool:
    return done.returncode == 0 or "already exists" in done.stderr


def back_up_and_go_on(hosts: Cluster, file: Path) -> None:
    address = hosts.hosts["m1"]["address"]
    hosts.docker("m1", "swarm", "init", "--autolock", "--advertise-addr", address)
    token = hosts.docker("m1", "swarm", "join-token", "-q", "worker")
    hosts.docker("w1", "swarm", "join", "--token", token, address)
    hosts.docker("m1", "network", "create", "-d", "overlay", "back")
    hosts.docker("m1", "secret", "create", "token", "-", stdin="hunter2")
    create(hosts, "untouched", "--network=back")
    create(hosts, "labelled", "--constraint=node.labels.disk==ssd")
    create(hosts, "replaced", "--network=back", "--secret=token", "-e", "N={{.Task.Name}}")
    create(hosts, "changed", "-e", "PASSWORD=before")
    for service in ("untouched", "replaced", "changed"):
        hosts.await_running("m1", service, 1)
    shoal(hosts, "m1", "backup", str(file))
    hosts.docker("m1", "node", "update", "--label-add=disk=ssd", "w1")
    create(hosts, "later")
    for service, flag in (("replaced", "--force"), ("changed", "--env-add=PASSWORD=after")):
        before = hosts.containers_on("w1", service)
        hosts.docker("m1", "service", "update", "-d", flag, service)
        await_replaced(hosts, "m1", service, before)
    for service in ("labelled", "later"):
        hosts.await_running("m1", service, 1)


def test_restore_does_not_restart_unchanged_services(hosts: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "cluster.backup"
    back_up_and_go_on(hosts, file)
    said = shoal(hosts, "m1", "backup", "verify", str(file))
    assert "service changed: changed" in said
    assert "service later: created" in said
    kept = {
        name: hosts.containers_on("w1", name) for name in ("untouched", "replaced", "labelled")
    }
    changed = hosts.containers_on("w1", "changed")
    lost = hosts.call("m1", "/info")["Swarm"]["NodeID"]
    unlock_key = hosts.docker("m1", "swarm", "unlock-key", "-q")
    assert "still runs (m1)" in shoal(hosts, "w2", "restore", str(file), status=1)

    hosts.sandbox("kill", "m1")
    eventually(
        lambda: hosts.call("w1", "/shoal/v1/host/assignments"),
        lambda state: not state["manager"],
    )
    assert f"this host is manager {lost}" in shoal(hosts, "w2", "restore", str(file))
    await_replaced(hosts, "w2", "changed", changed)
    environment = hosts.docker("w2", "exec", container_of(hosts, "w1", "changed"), "env")
    assert "PASSWORD=before" in environment
    eventually(
        lambda: hosts.docker("w1", "ps", "-aq", "-f", "name=later."), lambda ids: not ids
    )
    assert hosts.docker("w2", "swarm", "unlock-key", "-q") == unlock_key
    assert not (hosts.etcd_directory("w2").with_name("manager") / "data.key").exists()

    # The same file again, on one of two running managers.
    hosts.docker("w2", "node", "promote", "w1")
    for host in ("w1", "w2"):
        eventually(partial(known_managers, hosts, host), lambda count: count == 2)
    eventually(lambda: hosts.run("w1", "config", "create", "undone", "-", stdin="x"), is_stored)
    kept["changed"] = hosts.containers_on("w1", "changed")
    assert "adopted: 4" in shoal(hosts, "w2", "restore", "--force", str(file))
    eventually(lambda: hosts.call("w1", "/configs"), lambda configs: configs == [])
    scale = ("service", "scale", "-d", "replaced=2")
    eventually(lambda: hosts.run("w1", *scale), is_stored)
    hosts.await_running("w2", "replaced", 2)
    for service, containers in kept.items():
        assert containers.items() <= hosts.containers_on("w1", service).items()
    script = ("sh", "-c", "ping -c1 tasks.untouched >/dev/null && cat /run/secrets/token")
    replicas = hosts.containers_on("w1", "replaced")
    eventually(
        lambda: [hosts.run("w1", "exec", container, *script).stdout for container in replicas],
        lambda secrets: secrets == ["hunter2", "hunter2"],
    )

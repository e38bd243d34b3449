"""Containers resolve names, and a site serves, while Shoal is stopped or restarts."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from scripts.benchmarks.restart import restart
from shoal.cli.sandbox import cgroups
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.upgrade.switching import check_no_daemon_failed

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture
def node(images: None) -> Iterator[Cluster]:
    cluster = Cluster(f"d{os.getpid() % 100000}")
    try:
        cluster.up(1, 0)
        cluster.load("busybox-latest")
        yield cluster
    finally:
        cluster.sandbox("down")


def look_up(node: Cluster, container: str, name: str) -> str:
    words = ("exec", container, "busybox", "nslookup", "-type=a", f"{name}.")
    return node.docker("m1", *words, check=False)


def interim_servers(node: Cluster) -> list[int]:
    found = []
    for pid in cgroups.members(f"shoal-sandbox/{node.name}"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if Path(f"/proc/{pid}/comm").read_text() == "shoal-dns\n":
                found.append(pid)
    return found


@pytest.mark.parametrize(
    "driver", [("--driver=bridge",), ("--driver=macvlan", "-oparent=eth0")]
)
def test_containers_resolve_names_after_a_stop_in_which_one_has_crashed(
    node: Cluster, driver: tuple[str, ...]
) -> None:
    """Docker lost the names after its restart (moby/moby#45646), and after a restart by
    policy (moby/libnetwork#876)."""
    node.docker("m1", "network", "create", *driver, "--subnet=10.67.0.0/24", "lan")
    run = ("run", "-d", "--network=lan", "--restart=always", "--cap-add=NET_ADMIN")
    node.docker("m1", *run, "--name=db", "--ip=10.67.0.9", "busybox", "sleep", "600")
    # The kept sockets hold its old namespace, and with macvlan also its MAC address.
    addresses = ("--ip=10.67.0.8", "--mac-address=02:42:0a:43:00:08")
    node.docker("m1", *run, "--name=web", *addresses, "busybox", "sleep", "600")
    web = int(node.docker("m1", "inspect", "-f", "{{.State.Pid}}", "web"))
    assert not interim_servers(node)

    node.sandbox("stop", "m1")
    assert len(interim_servers(node)) == 1
    os.kill(web, signal.SIGKILL)
    node.sandbox("start", "m1")

    eventually(lambda: look_up(node, "web", "db"), lambda said: "10.67.0.9" in said)
    eventually(lambda: not interim_servers(node))
    assert "10.67.0.9" in look_up(node, "web", "db")
    assert "10.67.0.8" in look_up(node, "db", "web")
    check_no_daemon_failed(node)


@pytest.mark.alone
def test_restart_of_every_starved_node_fails_no_request_and_moves_no_task() -> None:
    result = restart(0.15, managers=1, workers=1, containers=10)
    assert result["requests"] > 0
    harm = ("failed_requests", "moved_tasks", "restarted_containers")
    assert not any(result[figure] for figure in harm), result

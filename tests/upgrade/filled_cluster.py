"""A release's cluster with data of every kind, and the check that an upgrade loses nothing."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from shoal.cli.sandbox.registry import DEFAULT_BASE
from tests.e2e.cluster import Cluster, build_images, container_of, pid_of, vip_of
from tests.e2e.load import Load
from tests.e2e.mesh_cluster import MeshCluster
from tests.polling import eventually
from tests.upgrade.apps_and_settings import AppsAndSettings, apps_and_settings
from tests.upgrade.belongings import OWNERS, PORT, bring
from tests.upgrade.canary_and_volumes import CanaryAndVolumes
from tests.upgrade.difference import lost
from tests.upgrade.inventory import Inventory, inventory
from tests.upgrade.switching import check_no_daemon_failed, logged
from tests.upgrade.user import User
from tests.upgrade.versions import FIRST, SECOND, TODAY, Version
from tests.volume_watchdog import watchdog

MARKS = [pytest.mark.alone, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

PAUSE = 0.05
"""Each load thread's pause, which leaves most of the CPU time to the daemons."""
MESH_PAUSE = 0.25
"""The same on a mesh, where WireGuard in user space makes each request expensive."""


@pytest.fixture
def cluster(release: Version, network: str) -> Iterator[MeshCluster]:
    """Three managers and two workers of a release, with services, containers and volumes."""
    build_images()
    found = MeshCluster(f"u{os.getpid() % 100000}")
    found.shoal = (str(release.shoal),)
    down = (str(TODAY.shoal), "sandbox", "down", "--name", found.name)
    with watchdog(DEFAULT_BASE / found.name, 850, down):
        try:
            found.up(3, 2, *(["--mesh"] if network == "mesh" else []))
            bring(found)
            yield found
        finally:
            found.sandbox("down")


@pytest.fixture
def added_data(
    cluster: Cluster, release: Version, tmp_path: Path
) -> Iterator[AppsAndSettings | None]:
    """The data that 0.2.0 added; None for the release before it."""
    if release.commit == FIRST:
        yield None
        return
    with apps_and_settings(cluster, tmp_path) as data:
        yield data


@pytest.fixture
def blog(cluster, release, added_data, tmp_path) -> CanaryAndVolumes | None:
    """The data that 0.3.0 added; None for the releases before it."""
    if release.commit in (FIRST, SECOND):
        return None
    data = CanaryAndVolumes(User(cluster, tmp_path / "blog"))
    data.create()
    return data


def check_that_it_starts_anew(cluster: Cluster) -> None:
    """Check that new containers can use the objects that the release stored."""
    cluster.docker("m1", "service", "update", "--force", "front")
    host = cluster.tasks("m1", "front")[0][0]
    front = container_of(cluster, host, "front")
    words = ("cat", "/run/secrets/key", "/settings")
    assert cluster.docker(host, "exec", front, *words) == "a secret, or settings" * 2
    for host in OWNERS:
        cluster.docker(host, "restart", "-t", "1", "kept")
        assert cluster.docker(host, "exec", "kept", "cat", "/letters/first") == "dear"
        asked = ("exec", "kept", "wget", "-qO-", "http://front")
        eventually(partial(cluster.docker, host, *asked), lambda said: "demo/web:1" in said)
        eventually(partial(cluster.get, host, 8097), lambda said: "demo/web:1" in said)


def mesh_inventory(cluster: MeshCluster) -> Inventory:
    """Return each host's IP address and keys on the mesh, once all hosts reach each other."""
    if not cluster.plan.mesh:
        return {}
    cluster.await_paths()
    reads = (cluster.mesh_address, cluster.public_key, cluster.peer_keys)
    return {f"{host}/mesh": [read(host) for read in reads] for host in cluster.hosts}


@contextmanager
def nothing_lost(
    cluster: MeshCluster, *data: AppsAndSettings | CanaryAndVolumes | None
) -> Iterator[None]:
    """Send requests during the block. Then check them, all data, and the daemons' logs."""

    def everything() -> Inventory:
        found = {**inventory(cluster), **mesh_inventory(cluster)}
        for part in filter(None, data):
            found |= part.inventory()
        return found

    before = everything()
    asked = vip_of(cluster, "front", "sealed")
    pause = MESH_PAUSE if cluster.plan.mesh else PAUSE
    loads = (
        Load(cluster.hosts["w1"]["address"], PORT, pause=pause),
        Load(asked, 80, pid_of(cluster, "w2", "everywhere"), pause=pause),
    )
    with ExitStack() as stack:
        for load in loads:
            stack.enter_context(load)
        yield
    gone = list(lost(before, everything()))
    # if a host's daemons are stopped for over 15 s, its node is down and its tasks move
    assert not gone, "\n".join([*gone, *logged(cluster, '"reason": "node down"')])
    for load in loads:
        assert load.failures == {}
        assert load.answered > 100
    check_that_it_starts_anew(cluster)
    for part in filter(None, data):
        part.check_usable()
    check_no_daemon_failed(cluster)

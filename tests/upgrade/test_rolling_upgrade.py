"""A cluster of each release is upgraded to this version, host by host, under load."""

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
from tests.upgrade.switching import check_no_daemon_failed, logged, take
from tests.upgrade.user import User
from tests.upgrade.versions import FIRST, SECOND, THIRD, TODAY, Version
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.alone, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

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


def use(cluster: Cluster, one: str, other: str) -> None:
    """Create a global service on one manager, update it on another, remove it."""
    cluster.docker(one, "secret", "create", "one", "-", stdin="the first")
    cluster.docker(one, "service", "create", "-d", "--name", "passing", "--mode", "global",
                   "--secret", "source=one,target=word", "--secret", "password",
                   "--config", "source=settings,target=/settings", "--network", "sealed",
                   "--publish", "8098:80", "--label", "made=by-one",
                   "--update-parallelism", "0", "--update-monitor", "1ms",
                   "--stop-grace-period", "1s", "demo/web:1")  # fmt: skip
    cluster.await_running(other, "passing", 5)
    cluster.docker(other, "secret", "create", "other", "-", stdin="the second")
    cluster.docker(other, "service", "update", "--image", "demo/web:2", "--secret-rm", "one",
                   "--secret-add", "source=other,target=word", "--label-add", "changed=by-two",
                   "passing")  # fmt: skip
    labels = cluster.docker(one, "service", "inspect", "-f", "{{.Spec.Labels}}", "passing")
    assert labels == "map[changed:by-two made:by-one]"
    for host in cluster.hosts:  # a manager forwards the exec to each node
        words = ("cat", "/run/secrets/word", "/run/secrets/password", "/settings")
        told = cluster.docker(one, "exec", container_of(cluster, host, "passing"), *words)
        assert told == "the second" + "a secret, or settings" * 2
        eventually(partial(cluster.get, host, 8098), lambda said: "demo/web:2" in said)
    logs = cluster.docker(other, "service", "logs", "--raw", "passing").splitlines()
    assert logs.count("demo/web:2 listens on port 80") == len(cluster.hosts)
    cluster.docker(one, "service", "rm", "passing")
    for name in ("one", "other"):
        cluster.docker(other, "secret", "rm", name)


def change_role(cluster: Cluster, host: str) -> None:
    """Promote a worker, wait until it serves as a manager, and demote it."""
    cluster.docker("m2", "node", "promote", host)
    form = "{{.Hostname}} {{.ManagerStatus}}"
    eventually(
        lambda: cluster.docker(host, "node", "ls", "--format", form, check=False).splitlines(),
        lambda rows: f"{host} Reachable" in rows,
    )
    cluster.docker("m2", "node", "demote", host)
    eventually(
        lambda: cluster.docker(host, "info", "-f", "{{.Swarm.ControlAvailable}}", check=False),
        lambda said: said.strip() == "false",
    )


def begin_slow_update(cluster: Cluster) -> None:
    """Start an update that outlasts the upgrades of two managers."""
    cluster.docker("m1", "service", "create", "--name", "slow", "--replicas", "4",
                   "--update-delay", "2s", "--update-monitor", "1ms",
                   "--stop-grace-period", "1s", "demo/web:1")  # fmt: skip
    cluster.docker("m1", "service", "update", "-d", "--image", "demo/web:2", "slow")


def end_slow_update(cluster: Cluster) -> None:
    eventually(lambda: cluster.update_state("m1", "slow"), lambda state: state == "completed")
    images = cluster.docker("m1", "service", "ps", "-f", "desired-state=running",
                            "--format", "{{.Image}} {{.CurrentState}}", "slow")  # fmt: skip
    assert [row.split()[:2] for row in images.splitlines()] == [["demo/web:2", "Running"]] * 4
    cluster.docker("m1", "service", "rm", "slow")


def step_back(cluster: Cluster, host: str, *versions: Version) -> None:
    """Downgrade a host; a container started by this version must keep working."""
    cluster.docker(host, "run", "-d", "--name", "young", "--network", "own", "-p", "8099:80",
                   "-v", "young:/young", "--log-opt", "max-size=1m", "demo/web:1")  # fmt: skip
    state = ("inspect", "-f", "{{json .State}}", "young")
    before = cluster.docker(host, *state)
    for version in versions:
        take(cluster, host, version)
    assert cluster.docker(host, *state) == before
    cluster.docker(host, "restart", "-t", "1", "young")
    eventually(partial(cluster.get, host, 8099), lambda said: "demo/web:1" in said)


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


@pytest.mark.parametrize(("release", "network"), [("sixth", "mesh")], indirect=["release"])
def test_upgrade_from_the_last_release_loses_nothing(cluster, added_data, blog) -> None:
    with nothing_lost(cluster, blog, added_data):
        for host in ("m2", "m3", "m1", "w1", "w2"):  # as `shoal cluster upgrade` does
            take(cluster, host, TODAY)
            blog.add_row(host)


@pytest.mark.release
@pytest.mark.parametrize(
    ("release", "network"),
    [
        ("first", "plain"),
        ("second", "plain"),
        ("third", "plain"),
        ("third", "mesh"),
        ("fourth", "plain"),
        ("fourth", "mesh"),
        ("fifth", "plain"),
        ("fifth", "mesh"),
        ("sixth", "plain"),
        ("sixth", "mesh"),
    ],
    indirect=["release"],
)
def test_rolling_upgrade_loses_no_data_and_no_request(
    cluster, release, third, fourth, added_data, blog
) -> None:
    steps = {SECOND: (fourth, third), THIRD: (fourth,)}.get(release.commit, ())
    with nothing_lost(cluster, blog, added_data):
        take(cluster, "w1", TODAY)
        change_role(cluster, "w1")  # it joins managers of the release
        take(cluster, "m2", TODAY)
        use(cluster, "m2", "m1")
        if added_data:
            added_data.check_deploy_through("m2")  # the leader is still of the release
        if blog:
            blog.add_row("mixed")
        begin_slow_update(cluster)
        take(cluster, "m1", TODAY)
        take(cluster, "m3", TODAY)
        end_slow_update(cluster)
        step_back(cluster, "m3", *steps, release)
        assert cluster.leader("m2") != "m3"
        use(cluster, "m3", "m1")
        change_role(cluster, "w2")  # a host of the release joins managers of this version
        take(cluster, "m3", TODAY)
        take(cluster, "w2", TODAY)

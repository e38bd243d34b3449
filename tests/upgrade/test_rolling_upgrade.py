"""A filled cluster of the last release is upgraded host by host, and back, under load."""

from functools import partial

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually
from tests.upgrade.connections import repeating
from tests.upgrade.filled_cluster import MARKS, added_data, blog, cluster, nothing_lost
from tests.upgrade.switching import take
from tests.upgrade.versions import TODAY, Version

__all__ = ["added_data", "blog", "cluster"]

pytestmark = MARKS

HOSTS = ("m2", "m3", "m1", "w1", "w2")
"""In the order of `shoal cluster upgrade`."""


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


def step_back(cluster: Cluster, host: str, version: Version) -> None:
    """Downgrade a host; a container started by this version must keep working."""
    cluster.docker(host, "run", "-d", "--name", "young", "--network", "own", "-p", "8099:80",
                   "-v", "young:/young", "--log-opt", "max-size=1m", "demo/web:1")  # fmt: skip
    state = ("inspect", "-f", "{{json .State}}", "young")
    before = cluster.docker(host, *state)
    take(cluster, host, version)
    assert cluster.docker(host, *state) == before
    cluster.docker(host, "restart", "-t", "1", "young")
    eventually(partial(cluster.get, host, 8099), lambda said: "demo/web:1" in said)


def check_both_clients_deploy(cluster: Cluster, data, release: Version, host: str) -> None:
    for client in (release, TODAY):
        cluster.shoal = (str(client.shoal),)
        data.check_deploy_through(host)


@pytest.mark.parametrize(("release", "network"), [("eighth", "mesh")], indirect=["release"])
def test_upgrade_from_the_last_release_loses_nothing(
    cluster, release, added_data, blog
) -> None:
    with nothing_lost(cluster, blog, added_data), repeating(added_data.visit):
        cluster.shoal = (str(TODAY.shoal),)
        added_data.check_deploy_through("m1")
        for host in HOSTS:
            take(cluster, host, TODAY)
            blog.add_row(host)
        cluster.shoal = (str(release.shoal),)
        added_data.check_deploy_through("m1")
        cluster.shoal = (str(TODAY.shoal),)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["eighth"], indirect=True)
@pytest.mark.parametrize("network", ["plain", "mesh"])
def test_rolling_upgrade_loses_no_data_and_no_request(
    cluster, release, added_data, blog
) -> None:
    with nothing_lost(cluster, blog, added_data):
        take(cluster, "w1", TODAY)
        change_role(cluster, "w1")  # it joins managers of the release
        take(cluster, "m2", TODAY)
        use(cluster, "m2", "m1")
        check_both_clients_deploy(cluster, added_data, release, "m2")  # under the old leader
        blog.add_row("mixed")
        begin_slow_update(cluster)
        take(cluster, "m1", TODAY)
        take(cluster, "m3", TODAY)
        end_slow_update(cluster)
        step_back(cluster, "m3", release)
        assert cluster.leader("m2") != "m3"
        use(cluster, "m3", "m1")
        check_both_clients_deploy(cluster, added_data, release, "m3")  # under a new leader
        change_role(cluster, "w2")  # a host of the release joins managers of this version
        take(cluster, "m3", TODAY)
        take(cluster, "w2", TODAY)


@pytest.mark.slow
@pytest.mark.parametrize(("release", "network"), [("eighth", "mesh")], indirect=["release"])
def test_whole_cluster_returns_to_the_last_release(cluster, release, added_data, blog) -> None:
    with nothing_lost(cluster, blog, added_data):
        for version in (TODAY, release):
            for host in HOSTS:
                take(cluster, host, version)
            blog.add_row(version.number)
            added_data.check_deploy_through("m1")


@pytest.mark.slow
@pytest.mark.parametrize(("release", "network"), [("first", "plain")], indirect=["release"])
def test_older_cluster_goes_through_the_last_release(cluster, seventh, eighth) -> None:
    with nothing_lost(cluster):
        for version in (seventh, eighth, TODAY):
            for host in HOSTS:
                take(cluster, host, version)

"""A five-node cluster through the docker CLI: updates, failures and membership."""

import re
import subprocess
from collections.abc import Iterator

import pytest

from shoal.model.mesh import DEFAULT_MESH_PORT
from tests.e2e.cluster import Cluster, create_during_election
from tests.e2e.leftovers import things
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

HOSTS = ("m1", "m2", "m3", "w1", "w2")


def remove_services(cluster: Cluster, *names: str) -> None:
    present = cluster.docker("m1", "service", "ls", "--format", "{{.Name}}").split()
    if found := [name for name in names if name in present]:
        cluster.docker("m2", "service", "rm", *found)


@pytest.fixture(scope="module", autouse=True)
def _remove_shared_services(cluster: Cluster) -> Iterator[None]:
    yield
    remove_services(cluster, "web", "after")
    eventually(lambda: cluster.containers_of("web"), lambda left: not left)


def create_web(cluster: Cluster, replicas: int) -> None:
    cluster.docker("m1", "service", "create", "-d", "--name", "web", f"--replicas={replicas}",
                   "-p", "8080:80", "demo/web:1")  # fmt: skip
    cluster.await_running("m2", "web", replicas)


@pytest.fixture
def web(cluster: Cluster) -> None:
    """The service `web` with 20 replicas. It stays, because starting them takes long."""
    if cluster.call("m1", "/services/web") is None:
        create_web(cluster, 20)


@pytest.fixture
def roll(cluster: Cluster) -> Iterator[None]:
    """The service `roll`, whose 4 replicas update start-first."""
    cluster.docker("m1", "service", "create", "-d", "--name", "roll", "--replicas", "4",
                   "--update-order", "start-first", "--update-monitor", "1s",
                   "demo/web:1")  # fmt: skip
    cluster.await_running("m1", "roll", 4)
    yield
    cluster.docker("m1", "service", "rm", "roll")


def test_service_answers_on_every_node_and_scales(cluster: Cluster) -> None:
    remove_services(cluster, "web")
    create_web(cluster, 5)
    assert {node for node, _ in cluster.tasks("m1", "web")} == set(HOSTS)
    for host in HOSTS:
        eventually(
            lambda host=host: cluster.get(host, 8080),  # type: ignore[misc]
            lambda text: "demo/web:1" in text,
        )
    cluster.docker("m3", "service", "scale", "-d", "web=20")
    cluster.await_running("m1", "web", 20)


@pytest.mark.usefixtures("web")
def test_cluster_without_mesh_has_no_mesh_device_port_rule_or_file(cluster: Cluster) -> None:
    for host in HOSTS:
        netns = cluster.hosts[host]["netns"]
        present = things(cluster, host)
        listing = ["ip", "netns", "exec", netns, "ss", "-Hanuw"]
        sockets = subprocess.run(listing, capture_output=True, text=True, check=True).stdout
        assert ":4789 " in sockets
        assert f":{DEFAULT_MESH_PORT} " not in sockets
        assert "icmp" not in sockets
        assert not [name for name in present["links"] if name.endswith("-mesh")]
        assert not [line for line in present["rules"] if re.search("^table .*mesh", line)]
        assert not [line for line in present["routes"] if line.startswith("unreachable")]
        assert not (cluster.run_directory(host).with_name("state") / "mesh").exists()


@pytest.mark.usefixtures("web")
def test_service_logs_include_tasks_of_all_nodes(cluster: Cluster) -> None:
    said = cluster.docker("m2", "service", "logs", "web")
    assert {line.split("@")[1].split()[0] for line in said.splitlines()} == set(HOSTS)


@pytest.mark.usefixtures("web")
def test_invalid_requests_get_clear_errors(cluster: Cluster) -> None:
    again = cluster.docker("m1", "service", "create", "-d", "--name", "web", "demo/web:1",
                           check=False)  # fmt: skip
    assert "service web already exists" in again
    taken = cluster.docker("m1", "service", "create", "-d", "-p", "8080:80", "demo/web:1",
                           check=False)  # fmt: skip
    assert "8080" in taken
    assert "already in use" in taken
    assert "no such service" in cluster.docker(
        "m1", "service", "inspect", "nosuch", check=False
    )


def test_pending_task_shows_reason_and_starts_when_node_fits(cluster: Cluster) -> None:
    cluster.docker("m1", "service", "create", "-d", "--name", "picky",
                   "--constraint", "node.labels.disk==ssd", "demo/web:1")  # fmt: skip
    form = "{{.CurrentState}} {{.Error}}"
    eventually(
        lambda: cluster.docker("m1", "service", "ps", "picky", "--no-trunc", "--format", form),
        lambda text: "no suitable node" in text and "node.labels.disk==ssd" in text,
    )
    cluster.docker("m1", "node", "update", "--label-add", "disk=ssd", "w2")
    eventually(lambda: cluster.tasks("m1", "picky"), lambda t: t == [("w2", "Running")])
    cluster.docker("m1", "service", "rm", "picky")


@pytest.mark.usefixtures("roll")
def test_rolling_update_start_first_keeps_every_replica(cluster: Cluster) -> None:
    fewest = 4

    def state() -> str:
        nonlocal fewest
        fewest = min(fewest, cluster.running("m1", "roll"))
        form = "{{.UpdateStatus.State}}"
        return cluster.docker(
            "m1", "service", "inspect", "-f", form, "roll", check=False
        ).strip()

    cluster.docker("m2", "service", "update", "-d", "--image", "demo/web:2", "roll")
    eventually(state, lambda seen: seen == "completed", 60)
    images = cluster.docker("m1", "service", "ps", "roll", "--filter", "desired-state=running",
                            "--format", "{{.Image}}")  # fmt: skip
    assert images.split() == ["demo/web:2"] * 4
    assert fewest == 4


@pytest.mark.usefixtures("roll")
def test_failing_update_rolls_itself_back(cluster: Cluster) -> None:
    cluster.docker("m1", "service", "update", "-d", "--image", "demo/fail:1",
                   "--update-failure-action", "rollback", "--rollback-monitor", "1s",
                   "roll")  # fmt: skip
    eventually(
        lambda: cluster.update_state("m1", "roll"),
        lambda state: state == "rollback_completed",
        60,
    )
    spec = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    image = cluster.docker("m1", "service", "inspect", "-f", spec, "roll")
    assert image.startswith("demo/web:1@sha256:")
    cluster.await_running("m1", "roll", 4)


def test_global_service_runs_once_on_each_node(cluster: Cluster) -> None:
    cluster.docker("m1", "service", "create", "-d", "--name", "each", "--mode", "global",
                   "demo/web:1")  # fmt: skip
    eventually(
        lambda: sorted(cluster.tasks("m1", "each")),
        lambda tasks: tasks == [(host, "Running") for host in HOSTS],
    )
    cluster.docker("m1", "service", "rm", "each")


@pytest.mark.usefixtures("web")
def test_drain_moves_tasks_to_other_nodes(cluster: Cluster) -> None:
    cluster.docker("m1", "node", "update", "--availability", "drain", "w1")
    eventually(
        lambda: cluster.tasks("m1", "web"),
        lambda tasks: [s for n, s in tasks if n != "w1"] == ["Running"] * 20,
    )
    cluster.docker("m1", "node", "update", "--availability", "active", "w1")


@pytest.mark.usefixtures("web")
@pytest.mark.alone
@pytest.mark.slow
def test_every_daemon_killed_in_turn_disturbs_no_container(cluster: Cluster) -> None:
    # Containers on the drained node may still be stopping.
    before = eventually(lambda: cluster.containers_of("web"), lambda found: len(found) == 20)
    for host in HOSTS:
        daemons = ("agent", "manager", "etcd") if host.startswith("m") else ("agent",)
        for daemon in daemons:
            old = cluster.pids(host)[daemon]
            cluster.sandbox("kill", host, daemon)
            eventually(
                lambda host=host, daemon=daemon: cluster.pids(host)[daemon],  # type: ignore[misc]
                lambda pid, old=old: pid not in (None, old),  # type: ignore[misc]
            )
    for host in ("w1", "m3"):
        cluster.sandbox("kill", host, "host")
        cluster.sandbox("start", host)
    for host in HOSTS:
        eventually(
            lambda host=host: cluster.node_state("m1", host),  # type: ignore[misc]
            lambda state: state == "Ready",
        )
    assert cluster.containers_of("web") == before
    assert cluster.running("m1", "web") == 20


@pytest.mark.usefixtures("web")
@pytest.mark.alone
def test_tasks_of_lost_worker_are_replaced(cluster: Cluster) -> None:
    cluster.sandbox("kill", "w2")
    eventually(
        lambda: cluster.tasks("m1", "web"),
        lambda tasks: [s for n, s in tasks if n != "w2"] == ["Running"] * 20,
    )
    state = cluster.node_state("m1", "w2")
    cluster.sandbox("start", "w2")
    eventually(lambda: cluster.node_state("m1", "w2"), lambda state: state == "Ready")
    assert state == "Down"


@pytest.mark.alone
def test_a_service_starts_right_after_the_leader_is_lost(cluster: Cluster) -> None:
    leader = cluster.leader("m1")
    other = next(host for host in ("m1", "m2", "m3") if host != leader)
    cluster.sandbox("kill", leader)
    create_during_election(cluster, other, "after", 1)
    cluster.sandbox("start", leader)
    eventually(lambda: cluster.node_state(other, leader), lambda state: state == "Ready")


@pytest.mark.usefixtures("web")
def test_removed_services_leave_no_container(cluster: Cluster) -> None:
    remove_services(cluster, "web", "after")
    listed = lambda: [cluster.docker(host, "ps", "-aq") for host in HOSTS]  # noqa: E731
    eventually(listed, lambda found: not any(found))
    eventually(lambda: cluster.get("w1", 8080), lambda text: text == "")


def test_worker_leaves_is_removed_and_joins_again(cluster: Cluster) -> None:
    cluster.docker("w2", "swarm", "leave")
    assert "not part of a swarm" in cluster.docker("w2", "swarm", "leave", check=False)
    # The node reports this itself. A closed agent port alone would look like a restart.
    assert cluster.node_state("m1", "w2") == "Down"
    cluster.docker("m1", "node", "rm", "w2")
    hostnames = cluster.docker("m2", "node", "ls", "--format", "{{.Hostname}}")
    assert sorted(hostnames.split()) == ["m1", "m2", "m3", "w1"]
    manager = f"{cluster.hosts['m3']['address']}:2377"
    wrong = "SWMTKN-1-" + "0" * 50 + "-" + "1" * 25
    refused = cluster.docker("w2", "swarm", "join", "--token", wrong, manager, check=False)
    assert "remote CA does not match fingerprint" in refused
    token = cluster.docker("m1", "swarm", "join-token", "-q", "worker")
    cluster.docker("w2", "swarm", "join", "--token", token, manager)
    eventually(lambda: cluster.node_state("m1", "w2"), lambda state: state == "Ready")


def test_manager_is_demoted_and_promoted_again(cluster: Cluster) -> None:
    cluster.docker("m1", "node", "demote", "m3")
    form = "{{.Hostname}} {{.ManagerStatus}}"
    eventually(
        lambda: cluster.docker("m1", "node", "ls", "--format", form),
        lambda rows: "m3" in [row.strip() for row in rows.splitlines()],
    )
    eventually(
        lambda: cluster.docker("m3", "node", "ls", check=False),
        lambda said: "Worker nodes can't be used" in said,
    )
    cluster.docker("m1", "node", "promote", "m3")
    eventually(
        lambda: cluster.docker("m3", "node", "ls", check=False),
        lambda said: "Reachable" in said,
        60,
    )

"""Faults under load: daemons killed during an update, cut links, lost quorum.

Each test restores all five hosts, so the next one starts with a healthy cluster.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import Cluster, create_during_election
from tests.polling import NO_QUORUM, eventually

pytestmark = [pytest.mark.alone, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

MANAGERS = ("m1", "m2", "m3")
HOSTS = (*MANAGERS, "w1", "w2")


@pytest.fixture(autouse=True)
def whole(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[None]:
    """Wait for all nodes before and after the test, and remove its services."""
    await_ready(cluster)
    failures = request.session.testsfailed
    yield
    for host in HOSTS:
        if not cluster.daemons(host):
            cluster.sandbox("start", host)
        if request.session.testsfailed > failures:  # a passing test restores its own links
            cluster.sandbox("link", host, "up")
    await_ready(cluster)
    left = cluster.docker("m1", "service", "ls", "-q").split()
    if left:
        cluster.docker("m1", "service", "rm", *left)
    eventually(lambda: everything(cluster), lambda found: not found)


def await_ready(cluster: Cluster) -> None:
    form = "{{.Hostname}} {{.Status}}"
    eventually(
        lambda: cluster.docker("m1", "node", "ls", "--format", form, check=False).splitlines(),
        lambda rows: sorted(row.strip() for row in rows) == [f"{h} Ready" for h in HOSTS],
    )


def everything(cluster: Cluster) -> list[str]:
    """List the container IDs of all hosts, including exited containers."""
    return [c for host in HOSTS for c in cluster.docker(host, "ps", "-aq").split()]


def create(cluster: Cluster, name: str, replicas: int, *flags: str, at: str = "m1") -> None:
    cluster.docker(at, "service", "create", "-d", "--name", name, "--replicas", str(replicas),
                   *flags, "demo/sleep:1")  # fmt: skip
    cluster.await_running(at, name, replicas)


def other_manager(host: str) -> str:
    return next(manager for manager in MANAGERS if manager != host)


def kill_and_await(cluster: Cluster, host: str, daemon: str) -> None:
    """SIGKILL a daemon and wait until each killed process has one replacement."""
    before = cluster.pids(host)
    cluster.sandbox("kill", host, daemon)
    if daemon == "host":
        cluster.sandbox("start", host)
    died = [n for n, pid in before.items() if pid and daemon in (n, "host")]
    after = eventually(
        lambda: cluster.pids(host),
        lambda pids: all(pids[name] not in (None, before[name]) for name in died),
    )
    family = {name: pid for name, pid in after.items() if pid}
    assert family.keys() == {name for name, pid in before.items() if pid}
    # A daemon that spawns a program appears twice between fork and exec.
    eventually(lambda: cluster.daemons(host), lambda pids: pids == sorted(family.values()))


def moved_unreported(cluster: Cluster) -> set[str]:
    """Return tasks, possibly started, whose node lost its session before reporting."""
    store = cluster.etcd_directory("m1")
    lines = cluster.etcdctl(store, "get", "--prefix", "shoal/task/", "--print-value-only")
    tasks = map(json.loads, lines.splitlines())
    # The reason of a replacement quotes that of the moved task, after "replaces task ID:".
    moved = re.compile(r"node \S+ lost its session before it took")
    return {task["id"] for task in tasks if moved.match(task.get("reason", ""))}


@pytest.mark.slow
def test_update_completes_while_each_daemon_is_killed(cluster: Cluster) -> None:
    """No other container restarts or stops, and each daemon is restarted once."""
    create(cluster, "still", 10)
    create(cluster, "roll", 12, "--update-delay", "1s", "--update-monitor", "500ms")
    still = cluster.containers_of("still")
    version = 0
    for host in HOSTS:
        daemons = (
            ("agent", "manager", "etcd", "host") if host in MANAGERS else ("agent", "host")
        )
        for daemon in daemons:
            at = other_manager(host)
            if cluster.update_state(at, "roll") != "updating":
                version += 1
                again = ("service", "update", "-d", "--env-add", f"V={version}", "roll")
                cluster.docker(at, *again)
            kill_and_await(cluster, host, daemon)
    eventually(
        lambda: cluster.update_state("m1", "roll"), lambda state: state == "completed", 90
    )
    cluster.await_running("m1", "roll", 12)
    roll, moved = cluster.call("m1", "/services/roll")["ID"], moved_unreported(cluster)
    assert cluster.containers_of("still") == still, [
        (task["Status"]["State"], task["Status"]["Message"], task["NodeID"])
        for task in cluster.call("m1", "/tasks")
        if task["DesiredState"] != "running" and task["ServiceID"] != roll
    ]
    tasks = [task for task in cluster.call("m1", "/tasks") if task["ServiceID"] == roll]
    made = Counter(
        (task["Slot"], *task["Spec"]["ContainerSpec"].get("Env", ()))
        for task in tasks
        if task["ID"] not in moved
    )
    assert set(made.values()) == {1}, f"a slot had two tasks of one version: {made}"
    assert all(made[slot, f"V={version}"] for slot in range(1, 13)), made
    states = {task["Status"]["State"] for task in tasks if task["ID"] not in moved}
    assert states == {"running", "shutdown"}
    eventually(lambda: len(cluster.containers_of("roll")), lambda count: count == 12)


@pytest.mark.slow
def test_tasks_stay_on_a_live_host_whose_daemons_are_down(cluster: Cluster) -> None:
    """The outage exceeds the grace period, but the host's kernel still responds."""
    create(cluster, "still", 10)
    before, tasks = cluster.containers_of("still"), cluster.tasks("m1", "still")
    assert ("w1", "Running") in tasks
    cluster.sandbox("kill", "w1", "host")
    began = time.monotonic()
    while time.monotonic() - began < 7:
        assert cluster.node_state("m1", "w1") == "Ready"
        time.sleep(0.5)
    cluster.sandbox("start", "w1")
    eventually(lambda: cluster.node_state("m1", "w1"), lambda state: state == "Ready")
    assert cluster.containers_of("still") == before
    assert cluster.tasks("m1", "still") == tasks


@pytest.mark.slow
def test_no_acknowledged_service_is_lost_while_leaders_die(cluster: Cluster) -> None:
    """Services are created through another manager while two leaders are killed."""
    made: list[str] = []

    def create_all(at: str, prefix: str) -> None:
        for number in range(12):
            name = f"{prefix}{number}"
            said = cluster.docker(
                at, "service", "create", "-d", "--name", name, "demo/sleep:1", check=False
            )
            if "Error" not in said and said.strip():
                made.append(name)

    for victim in ("manager", "etcd"):
        leader = cluster.leader("m1")
        other = next(host for host in MANAGERS if host != leader)
        with ThreadPoolExecutor(2) as pool:
            creating = pool.submit(create_all, other, victim)
            kill_and_await(cluster, leader, victim)
            creating.result()
        assert cluster.leader(other) in MANAGERS
    names = cluster.docker("m1", "service", "ls", "--format", "{{.Name}}").split()
    assert set(made) <= set(names)
    assert len(made) >= 12
    form = "{{.Replicas}}"
    eventually(
        lambda: cluster.docker("m2", "service", "ls", "--format", form).split(),
        lambda counts: set(counts) == {"1/1"},
    )


@pytest.mark.slow
def test_partitioned_worker_loses_its_tasks_and_is_reconciled(cluster: Cluster) -> None:
    create(cluster, "web", 10)
    before = cluster.containers_of("web")
    cluster.sandbox("link", "w1", "down")
    eventually(
        lambda: cluster.tasks("m1", "web"),
        lambda tasks: [s for n, s in tasks if n != "w1"] == ["Running"] * 10,
    )
    assert cluster.node_state("m1", "w1") == "Down"
    originals = set(cluster.containers_on("w1", "web")) & set(before)
    assert originals, "the cut host goes on with what it has"
    why = cluster.docker("m1", "node", "ps", "w1", "--format", "{{.Error}}").splitlines()
    assert why == ['"node w1 is down"'] * len(originals)
    cluster.sandbox("link", "w1", "up")
    eventually(lambda: cluster.node_state("m1", "w1"), lambda state: state == "Ready")
    eventually(lambda: len(cluster.containers_of("web")), lambda count: count == 10)
    assert not originals & set(cluster.containers_of("web"))


@pytest.mark.slow
def test_pinned_task_survives_an_outage_and_power_cuts_use_no_attempts(
    cluster: Cluster,
) -> None:
    create(cluster, "db", 1, "--constraint=node.hostname==w1", "--restart-condition=none")
    before = cluster.containers_of("db")
    cluster.sandbox("link", "w1", "down")
    eventually(lambda: cluster.node_state("m1", "w1"), lambda state: state == "Down")
    assert cluster.docker("m1", "service", "ls", "--format={{.Replicas}}").strip() == "0/1"
    assert cluster.running("m1", "db") == 0
    cluster.sandbox("link", "w1", "up")
    cluster.await_running("m1", "db", 1)
    assert cluster.containers_of("db") == before
    cluster.sandbox("kill", "w1")
    cluster.sandbox("start", "w1")
    eventually(lambda: cluster.containers_of("db"), lambda found: found not in ({}, before))


@pytest.mark.slow
def test_worker_has_no_old_containers_after_a_power_cut(cluster: Cluster) -> None:
    create(cluster, "web", 10)
    old = set(cluster.containers_on("w2", "web"))
    assert old
    cluster.sandbox("kill", "w2")
    cluster.sandbox("start", "w2")
    eventually(lambda: cluster.node_state("m1", "w2"), lambda state: state == "Ready")
    cluster.await_running("m1", "web", 10)
    eventually(lambda: len(cluster.containers_of("web")), lambda count: count == 10)
    assert not old & set(cluster.containers_of("web"))
    assert not old & set(cluster.docker("w2", "ps", "-q", "--no-trunc").split())


@pytest.mark.slow
def test_partition_between_two_managers_does_not_affect_tasks(cluster: Cluster) -> None:
    create(cluster, "web", 5)
    before = cluster.containers_of("web")
    leader = cluster.leader("m1")
    other = next(host for host in MANAGERS if host != leader)
    cluster.sandbox("link", leader, "drop", other)
    third = next(host for host in MANAGERS if host not in (leader, other))
    create_during_election(cluster, third, "after", 3)
    cluster.sandbox("link", leader, "up")
    await_ready(cluster)
    assert cluster.containers_of("web") == before


@pytest.mark.slow
def test_lost_quorum_is_reported_and_containers_keep_running(cluster: Cluster) -> None:
    create(cluster, "web", 10)
    before = cluster.containers_of("web")
    kept = {
        c: f
        for host in ("m1", "w1", "w2")
        for c, f in cluster.containers_on(host, "web").items()
    }
    cluster.sandbox("kill", "m2")
    cluster.sandbox("kill", "m3")
    for words in (
        ("service", "create", "-d", "demo/sleep:1"),
        ("service", "ls"),
        ("node", "ls"),
    ):
        said = cluster.docker("m1", *words, check=False)
        assert NO_QUORUM in said, said
    assert set(kept) <= set(before)
    for host in ("m1", "w1", "w2"):
        assert {
            c: kept[c] for c in cluster.containers_on(host, "web")
        } == cluster.containers_on(host, "web")
    cluster.sandbox("start", "m2")
    eventually(
        lambda: cluster.docker("m1", "service", "ls", "-q", check=False),
        lambda said: NO_QUORUM not in said and "Error" not in said,
    )
    cluster.await_running("m1", "web", 10)
    now = cluster.containers_of("web", ("m1", "m2", "w1", "w2"))
    assert kept.items() <= now.items()


@pytest.mark.slow
def test_cluster_recovers_from_a_power_cut_of_all_hosts(cluster: Cluster) -> None:
    create(cluster, "web", 10)
    for host in HOSTS:
        cluster.sandbox("kill", host)
    with ThreadPoolExecutor(5) as pool:
        list(pool.map(lambda host: cluster.sandbox("start", host), HOSTS))
    await_ready(cluster)
    cluster.await_running("m1", "web", 10)
    eventually(lambda: len(cluster.containers_of("web")), lambda count: count == 10)


@pytest.mark.slow
def test_force_new_cluster_recovers_from_lost_quorum(cluster: Cluster) -> None:
    """One manager continues alone; the others rejoin as workers and are promoted."""
    create(cluster, "web", 10)
    hosts = ("m1", "w1", "w2")
    kept = cluster.containers_of("web", hosts)
    cluster.sandbox("kill", "m2")
    cluster.sandbox("kill", "m3")
    said = cluster.docker("w1", "swarm", "init", "--force-new-cluster", check=False)
    assert "only a manager has the state" in said
    cluster.docker("m1", "swarm", "init", "--force-new-cluster", "--advertise-addr",
                   cluster.hosts["m1"]["address"])  # fmt: skip
    create(cluster, "after", 3)
    cluster.await_running("m1", "web", 10)
    assert kept.items() <= cluster.containers_of("web", hosts).items()
    cluster.sandbox("start", "m2")
    cluster.sandbox("start", "m3")
    await_ready(cluster)
    form = "{{.Hostname}} {{.ManagerStatus}}"
    rows = cluster.docker("m1", "node", "ls", "--format", form).splitlines()
    assert sorted(row.strip() for row in rows) == ["m1 Leader", "m2", "m3", "w1", "w2"]
    eventually(lambda: cluster.pids("m2")["etcd"], lambda pid: pid is None)
    cluster.docker("m1", "node", "promote", "m2", "m3")
    eventually(
        lambda: cluster.docker("m1", "node", "ls", "--format", form).splitlines(),
        lambda rows: sum(row.endswith(("Reachable", "Leader")) for row in rows) == 3,
    )
    eventually(
        lambda: cluster.docker("m3", "service", "ls", "-q", check=False).split(),
        lambda ids: len(ids) == 2,
    )
    assert kept.items() <= cluster.containers_of("web").items(), cluster.docker(
        "m1", "service", "ps", "--no-trunc", "web"
    )

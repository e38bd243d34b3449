"""A host that starts from a copy of a node's disk takes nothing from the running original."""

import gzip
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from shoal.common.host.host_problems import HostProblems
from shoal.model.api.routes.shoal_routes import BACKUP_RESTORE
from shoal.model.stored_causes import Why
from tests.e2e.cluster import Cluster
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.polling import eventually

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("images"),
]


@contextmanager
def running_db(managers: int, workers: int, on: str, *flags: str) -> Iterator[Cluster]:
    """A cluster whose service `db` has a volume on one host."""
    cluster = Cluster(f"c{os.getpid() % 100000}")
    try:
        cluster.up(managers, workers, *flags)
        cluster.load("busybox-latest")
        node = cluster.call(on, "/info")["Swarm"]["NodeID"]
        cluster.docker(
            "m1",
            *("service", "create", "-d", "--name=db", f"--constraint=node.id=={node}"),
            *("--mount=source=data,target=/v", "--restart-delay=0s", "--stop-signal=KILL"),
            *("busybox", "sleep", "10000"),
        )
        cluster.await_running("m1", "db", 1)
        yield cluster
    finally:
        cluster.sandbox("down")


def copy_disk(cluster: Cluster, source: str, target: str) -> None:
    """Turn both hosts off, and give one the other's state."""
    states = [cluster.run_directory(host).parent / "state" for host in (source, target)]
    for host in (source, target):
        cluster.sandbox("kill", host)
    shutil.rmtree(states[1])
    subprocess.run(["cp", "-a", *states], check=True)
    (states[1] / "host.log").write_bytes(b"")


def started_programs(cluster: Cluster, host: str) -> set[str]:
    """Return what the supervisor has started since the host got its disk."""
    log = cluster.log(host)
    return {json.loads(line)["child"] for line in log.splitlines() if "child started" in line}


def manager_status(cluster: Cluster, node: str) -> str:
    form = "{{.ManagerStatus.Addr}} {{.ManagerStatus.Reachability}}"
    return cluster.docker("m1", "node", "inspect", "-f", form, node)


def await_write(cluster: Cluster) -> None:
    words = ("node", "update", "--label-add=a=b", "m1")
    eventually(lambda: cluster.run("m1", *words).returncode, (0).__eq__)


def await_db(cluster: Cluster, host: str) -> dict[str, str]:
    return eventually(lambda: cluster.containers_on(host, "db"), bool, 90)


def await_refusal(cluster: Cluster, host: str) -> None:
    eventually(
        lambda: cluster.call(host, "/info")["Swarm"]["Error"],
        lambda e: Why.IS_COPY().text in e,
        90,
    )
    eventually(lambda: cluster.containers_on(host, "db"), lambda found: not found)


def copy_problems(cluster: Cluster) -> list[str]:
    problems = eventually(
        lambda: cluster.call("m1", "/shoal/v1/problems"), lambda p: p is not None
    )
    return [problem["Reason"] for problem in problems if problem["ID"].startswith("copy/")]


def start_clone(cluster: Cluster, original: str, clone: str) -> dict[str, str]:
    """Start a copy beside its original, check the effects, and return the tasks of `db`."""
    copy_disk(cluster, original, clone)
    cluster.sandbox("start", original)
    db = await_db(cluster, original)
    cluster.sandbox("start", clone)
    await_refusal(cluster, clone)
    (reason,) = copy_problems(cluster)
    assert all(f"{h} at {cluster.hosts[h]['address']}" in reason for h in (original, clone))
    eventually(lambda: cluster.node_state("m1", original), "Ready".__eq__)
    assert cluster.containers_on(original, "db") == db
    assert "data" in cluster.docker(clone, "volume", "ls", "-q")
    return db


@pytest.mark.slow
def test_copy_of_a_worker_is_refused_and_can_leave() -> None:
    with running_db(1, 2, "w1") as cluster:
        db = start_clone(cluster, "w1", "w2")
        cluster.docker("w2", "swarm", "leave", "--force")
        assert cluster.node_state("m1", "w1") == "Ready"
        assert cluster.containers_on("w1", "db") == db


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--mesh",)], ids=["plain", "mesh"])
def test_copy_stays_out_over_restarts_and_a_moved_disk_works(flags: tuple[str, ...]) -> None:
    with running_db(1, 2, "w1", *flags) as cluster:
        db = start_clone(cluster, "w1", "w2")
        for host in ("w1", "m1", "w2"):
            cluster.sandbox("stop", host)
            cluster.sandbox("start", host)
        await_refusal(cluster, "w2")
        eventually(lambda: cluster.node_state("m1", "w1"), "Ready".__eq__)
        assert cluster.containers_on("w1", "db") == db
        assert copy_problems(cluster)
        cluster.sandbox("kill", "w2")
        eventually(lambda: copy_problems(cluster), [].__eq__, 90, pause=1)

        copy_disk(cluster, "w1", "w2")
        cluster.sandbox("start", "w2")
        await_db(cluster, "w2")
        assert not copy_problems(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--mesh",)], ids=["plain", "mesh"])
def test_stopped_original_takes_its_node_back(flags: tuple[str, ...]) -> None:
    with running_db(1, 2, "w1", *flags) as cluster:
        copy_disk(cluster, "w1", "w2")
        cluster.sandbox("start", "w1")
        await_db(cluster, "w1")
        cluster.sandbox("stop", "w1")
        cluster.sandbox("start", "w2")
        await_db(cluster, "w2")
        cluster.sandbox("start", "w1")
        await_refusal(cluster, "w2")
        eventually(lambda: cluster.node_state("m1", "w1"), "Ready".__eq__)
        await_db(cluster, "w1")


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--mesh",)], ids=["plain", "mesh"])
def test_copy_of_a_manager_never_starts_its_store(flags: tuple[str, ...]) -> None:
    with running_db(3, 1, "m2", *flags) as cluster:
        before = manager_status(cluster, "m2")
        start_clone(cluster, "m2", "w1")
        cluster.sandbox("stop", "w1")
        cluster.sandbox("start", "w1")
        await_refusal(cluster, "w1")
        assert started_programs(cluster, "w1") == {"agent"}
        cluster.docker("w1", "swarm", "leave", "--force")
        eventually(lambda: manager_status(cluster, "m2"), before.__eq__)
        cluster.sandbox("kill", "m3")  # the quorum now needs the original
        await_write(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--mesh",)], ids=["plain", "mesh"])
def test_moved_disk_of_a_manager_votes_again(flags: tuple[str, ...]) -> None:
    with running_db(3, 1, "m2", *flags) as cluster:
        node = cluster.call("m2", "/info")["Swarm"]["NodeID"]
        copy_disk(cluster, "m2", "w1")
        cluster.sandbox("start", "w1")
        await_db(cluster, "w1")
        address = cluster.call("w1", "/info")["Swarm"]["NodeAddr"]
        eventually(lambda: manager_status(cluster, node), f"{address}:2377 reachable".__eq__)
        cluster.sandbox("kill", "m3")
        await_write(cluster)


@pytest.mark.slow
def test_moved_disk_of_a_manager_starts_if_the_quorum_needs_it() -> None:
    with running_db(2, 1, "m2", "--mesh") as cluster:
        copy_disk(cluster, "m2", "w1")
        cluster.sandbox("start", "w1")
        await_write(cluster)
        await_db(cluster, "w1")


@pytest.mark.slow
def test_moved_disk_of_a_manager_can_be_unlocked_while_the_others_are_off() -> None:
    with running_db(2, 1, "m2", "--mesh") as cluster:
        cluster.docker("m1", "swarm", "update", "--autolock=true")
        key = cluster.docker("m1", "swarm", "unlock-key", "-q")
        for host in ("m1", "m2"):
            plain_key = cluster.run_directory(host).parent / "state/manager/data.key"
            eventually(plain_key.exists, False.__eq__)
        cluster.sandbox("kill", "m1")
        copy_disk(cluster, "m2", "w1")
        for host in ("w1", "m1"):
            cluster.sandbox("start", host)
            cluster.docker(host, "swarm", "unlock", stdin=f"{key}\n")
        await_write(cluster)


@pytest.mark.slow
def test_waiting_manager_stays_off_after_it_rejects_a_restore() -> None:
    with running_db(2, 1, "m2", "--mesh") as cluster:
        cluster.sandbox("kill", "m1")
        copy_disk(cluster, "m2", "w1")
        cluster.sandbox("start", "w1")
        run = cluster.run_directory("w1")

        def is_waiting() -> bool:
            return "admission/waiting" in [found.id for found in HostProblems(run).all()]

        eventually(is_waiting, bool)
        roles = run.with_name("state") / "roles.json"
        etcd = json.loads(roles.read_text())["etcd"]
        restore = f"http://shoal{BACKUP_RESTORE.path()}?force=1"
        socket = cluster.hosts["w1"]["docker_host"].removeprefix("unix://")
        curl = ["curl", "-s", "--unix-socket", socket, "--data-binary", "@-", restore]
        body = gzip.compress(b"no backup")
        answer = subprocess.run(curl, input=body, capture_output=True, check=True).stdout
        assert "etcd" in started_programs(cluster, "w1"), answer
        eventually(  # the supervisor writes the file after its reply
            lambda: {name for name, pid in cluster.pids("w1").items() if pid},
            {"host", "agent"}.__eq__,
        )
        assert json.loads(roles.read_text())["etcd"] == etcd
        cluster.sandbox("start", "m1")
        await_write(cluster)
        assert not is_waiting()


@pytest.mark.slow
@pytest.mark.parametrize("managers", [1, 2])
def test_last_manager_works_on_a_new_address(managers: int) -> None:
    with running_db(managers, 2, "w2") as cluster:
        if managers == 2:
            cluster.sandbox("kill", "m2")
        copy_disk(cluster, "m1", "w1")
        cluster.sandbox("start", "w1")
        if managers == 2:
            cluster.docker("w1", "swarm", "init", "--force-new-cluster")
        address = f"{cluster.hosts['w1']['address']}:2377"
        eventually(
            lambda: cluster.run("w1", "swarm", "join-token", "worker").stdout,
            lambda command: address in command,
            90,
        )
        cluster.docker("w1", "service", "scale", "-d", "db=2")
        eventually(lambda: len(cluster.containers_on("w2", "db")), (2).__eq__, 90)


@pytest.mark.slow
def test_hosts_that_were_copied_before_they_joined_are_separate_nodes() -> None:
    with running_db(1, 2, "m1") as cluster:
        cluster.docker("w1", "swarm", "leave")
        copy_disk(cluster, "w1", "w2")
        token = cluster.docker("m1", "swarm", "join-token", "-q", "worker")
        for host in ("w1", "w2"):
            cluster.sandbox("start", host)
            cluster.docker(
                host, "swarm", "join", "--token", token, cluster.hosts["m1"]["address"]
            )
        create = ("service", "create", "-d", "--name=all", "--mode=global")
        cluster.docker("m1", *create, "busybox", "sleep", "10000")
        eventually(lambda: [cluster.containers_on(host, "all") for host in cluster.hosts], all)
        assert not copy_problems(cluster)


@pytest.mark.slow
@needs_ssh_hosts
def test_repair_reconnects_managers_that_all_boot_with_new_addresses() -> None:
    with running_mesh(2, 2) as hosts:
        for old, new in (("m1", "w1"), ("m2", "w2")):
            copy_disk(hosts, old, new)
        for host in ("w1", "w2"):
            hosts.sandbox("start", host)
        with ssh_hosts(hosts.plan, ("w1", "w2")) as laptop:
            said = laptop.shoal("-H", "ssh://w1", "node", "repair", "w1", "w2")
        assert "have a quorum again" in said

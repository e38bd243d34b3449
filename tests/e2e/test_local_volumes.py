"""A service stays on the node that has its volume."""

import shlex

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def test_service_is_pinned_to_its_volume_until_explicitly_moved(cluster: Cluster) -> None:
    cluster.docker(
        "w2", "run", "--rm", "-v", "ledger:/v", "busybox", "sh", "-c", "echo 7 >/v/n"
    )
    reports = (cluster.etcd_directory("m1"), "get", "--prefix", "shoal/node-volumes/")
    eventually(lambda: cluster.etcdctl(*reports), lambda stored: "ledger" in stored)
    cluster.docker(
        "m1",
        *("service", "create", "-d", "--name=ledger", "--mount=source=ledger,target=/v"),
        *("--stop-signal=KILL", "busybox", "sleep", "1000"),
    )
    cluster.await_running("m1", "ledger", 1)
    assert (
        cluster.docker("w2", "exec", container_of(cluster, "w2", "ledger"), "cat", "/v/n")
        == "7"
    )

    cluster.docker(
        "m1", "service", "update", "-d", "--constraint-add=node.hostname==w1", "ledger"
    )
    errors = ("service", "ps", "ledger", "--no-trunc", "--format={{.Error}}")
    reason = "waits for volume ledger on w2 (constraint node.hostname==w1)"
    rows = eventually(lambda: cluster.docker("m1", *errors), lambda rows: reason in rows)
    [message] = [row.strip('"') for row in rows.splitlines() if reason in row]
    cluster.docker("m1", *shlex.split(message.rpartition(": docker ")[2]), "-d")
    eventually(
        lambda: cluster.tasks("m1", "ledger"), lambda tasks: tasks == [("w1", "Running")]
    )

    cluster.docker("m1", "service", "rm", "ledger")
    remove = ("volume", "rm", "-f", "ledger")
    eventually(lambda: [cluster.run(h, *remove).returncode == 0 for h in ("w1", "w2")], all)
    claims = (cluster.etcd_directory("m1"), "get", "--prefix", "shoal/volume-claim/ledger/")
    eventually(lambda: cluster.etcdctl(*claims), lambda stored: not stored)


def test_managers_learn_of_a_new_volume_without_a_heartbeat(cluster: Cluster) -> None:
    """Otherwise the next command could start a service on another node, without the data."""
    reports = (cluster.etcd_directory("m1"), "get", "--prefix", "shoal/node-volumes/")
    names = ("fresh-1", "fresh-2")  # the new heartbeat period causes one report itself
    before = cluster.docker(
        "m1", "info", "-f{{.Swarm.Cluster.Spec.Dispatcher.HeartbeatPeriod}}"
    ).strip()
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat=1m")
    try:
        for name in names:
            cluster.docker("w2", "volume", "create", name)
            eventually(
                lambda: cluster.etcdctl(*reports), lambda seen, name=name: name in seen, 20
            )
    finally:
        cluster.docker("m1", "swarm", "update", f"--dispatcher-heartbeat={before}")
        cluster.docker("w2", "volume", "rm", "-f", *names)

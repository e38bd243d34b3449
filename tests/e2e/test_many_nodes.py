"""A cluster large enough for the dispatcher to combine changes loses no request."""

import os
import re

import pytest

from manager.dispatcher.deferred_changes import SMALL_CLUSTER
from tests.e2e.cluster import Cluster, container_of, pid_of, vip_of
from tests.e2e.load import Load
from tests.polling import eventually

pytestmark = [
    pytest.mark.alone,
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(600),
]

PORT, REPLICAS = 8092, 6


@pytest.fixture
def nine_nodes(images):
    cluster = Cluster(f"n{os.getpid() % 100000}")
    try:
        cluster.up(1, SMALL_CLUSTER)
        for image in ("demo-web-1", "demo-web-2"):
            cluster.load(image)
        yield cluster
    finally:
        cluster.sandbox("down")


def await_exact_dns(cluster, replicas):
    """Wait until `tasks.front` has the IP addresses of the running tasks, and no others."""
    client = container_of(cluster, "w1", "asking")

    def addresses():
        answer = cluster.docker("w1", "exec", client, "nslookup", "-type=a", "tasks.front.")
        running = {
            attachment["Addresses"][0].partition("/")[0]
            for task in cluster.call("m1", "/tasks")
            if task["Status"]["State"] == "running"
            and not task["Spec"].get("Placement", {}).get("Constraints")
            for attachment in task["NetworksAttachments"]
            if attachment["Network"]["Spec"]["Name"] == "busy"
        }
        return set(re.findall(r"^Address: (\S+)$", answer, re.MULTILINE)), running

    eventually(addresses, lambda found: found[0] == found[1] and len(found[0]) == replicas)


def test_update_and_scaling_lose_no_request_and_leave_no_stale_name(nine_nodes):
    cluster = nine_nodes
    create = ("service", "create", "-d", "--network=busy")
    cluster.docker("m1", "network", "create", "-d", "overlay", "busy")
    cluster.docker(
        "m1", *create, "--name=asking", "--constraint=node.hostname==w1", "demo/web:1"
    )
    cluster.docker("m1", *create, "--name=front", f"--replicas={REPLICAS}", "-p", f"{PORT}:80",
                   "--update-order=start-first", "--update-parallelism=2",
                   "--update-monitor=100ms", "--health-cmd=wget -qO- http://127.0.0.1/",
                   "--health-start-period=5m", "--health-start-interval=500ms",
                   "--health-interval=1h", "demo/web:1")  # fmt: skip
    cluster.await_running("m1", "asking", 1)
    cluster.await_running("m1", "front", REPLICAS)
    await_exact_dns(cluster, REPLICAS)
    eventually(lambda: cluster.get("w8", PORT), lambda page: "demo/web" in page)
    inside = Load(
        vip_of(cluster, "front", "busy"), 80, pid_of(cluster, "w1", "asking"), pause=0.1
    )
    outside = Load(
        cluster.hosts["w8"]["address"], PORT, router=cluster.pids("w8")["agent"], pause=0.1
    )

    with inside, outside:
        cluster.docker("m1", "service", "update", "-d", "--image=demo/web:2", "front")
        eventually(lambda: cluster.update_state("m1", "front"), "completed".__eq__, 180)
        await_exact_dns(cluster, REPLICAS)
        cluster.docker("m1", "service", "scale", "-d", "front=1")
        await_exact_dns(cluster, 1)
        for load in (inside, outside):
            load.await_answers(20)
    assert (inside.failures, outside.failures) == ({}, {})

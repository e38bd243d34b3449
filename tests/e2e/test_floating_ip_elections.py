"""An election among the managers does not move the floating IP."""

import os
import signal
from collections.abc import Iterator

import pytest

from scripts.benchmarks.load.visitor import visiting
from tests.e2e.cluster import Cluster
from tests.e2e.test_floating_ip import DOMAIN, Lan, serving
from tests.polling import eventually

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(600),
]

MANAGERS = ("m1", "m2", "m3")


@pytest.fixture(scope="module")
def lan(images: None) -> Iterator[Lan]:
    cluster = Cluster(f"ve{os.getpid() % 100000}")
    try:
        cluster.up(len(MANAGERS), 0)
        cluster.load("demo-web-1")
        with serving(cluster, *MANAGERS) as found:
            yield found
    finally:
        cluster.sandbox("down")


def elections(cluster: Cluster) -> int:
    """The leader's name does not show one: a crashed manager restarts, and may win it."""
    return sum(cluster.log(host).count('"event": "leading"') for host in MANAGERS)


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["crash", "hang"])
def test_address_stays_while_the_leader_is_replaced(lan: Lan, fault: int) -> None:
    cluster = lan.cluster
    holder, claims, leader = lan.settled(), lan.claims(), cluster.leader("m1")
    earlier = elections(cluster)
    process = cluster.pids(leader)["manager"]
    with visiting(lan.address, DOMAIN, rate=4) as visitor:
        os.kill(process, fault)
        try:
            lan.keeps(holder, seconds=25)  # longer than the restart grace
            eventually(lambda: elections(cluster), lambda now: now > earlier)
        finally:
            if fault == signal.SIGSTOP:
                os.kill(process, signal.SIGCONT)
        assert lan.settled() == holder
    assert lan.claims() == claims
    assert visitor.summary()["failed"] == {}

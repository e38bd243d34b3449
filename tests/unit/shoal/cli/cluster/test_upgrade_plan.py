"""The order of `shoal cluster upgrade`, and what it refuses."""

import pytest

from shoal.cli.cluster.upgrade_plan import (
    ClusterNode,
    check_no_downgrade,
    check_quorum,
    upgrade_order,
)
from shoal.model.errors import FailedPrecondition


def cluster(names: str, down: str = "") -> list[ClusterNode]:
    return [
        ClusterNode(
            id=name,
            name=name,
            version="" if name in down.split() else "0.3.0",
            is_manager=name.startswith("m"),
            is_leader=name == "m1",
        )
        for name in names.split()
    ]


@pytest.mark.parametrize(
    ("begun", "order"), [("", "m2 m3 m1 a w"), ("w m1", "m1 w m2 m3 a")], ids=["new", "resumed"]
)
def test_leader_follows_the_other_managers_and_workers_come_last(begun, order) -> None:
    nodes = upgrade_order(cluster("a m1 m2 m3 w"), begun.split())
    assert [node.name for node in nodes] == order.split()


@pytest.mark.parametrize(
    ("names", "down", "restarting"),
    [
        ("m1", "", "m1"),
        ("m1 m2", "", "m1 m2"),
        ("m1 m2 m3 w", "w", "m1 m2 m3"),
        ("m1 m2 m3 w", "m3", "m3 w"),
        ("m1 m2 m3 m4 m5", "m5", "m1 m2"),
    ],
)
def test_upgrade_that_the_quorum_allows_is_accepted(names, down, restarting) -> None:
    assert check_quorum(cluster(names, down), restarting.split()) is None


@pytest.mark.parametrize("names", ["m1 m2 m3", "m1 m2 m3 m4"])
def test_restart_of_a_manager_that_the_quorum_needs_is_refused(names: str) -> None:
    with pytest.raises(FailedPrecondition, match=r"these managers are down: m3\."):
        check_quorum(cluster(names, "m3"), ["m2"])


def test_older_command_does_not_downgrade_a_host() -> None:
    for present in ("", "0.2.9", "0.9.0", "0.9.0rc1"):
        check_no_downgrade(present, "0.9.0")
    with pytest.raises(FailedPrecondition, match=r"has Shoal 0\.10\.0, which is newer"):
        check_no_downgrade("0.10.0", "0.9.0")

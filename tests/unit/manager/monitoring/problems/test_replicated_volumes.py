"""The problems and metrics of replicated volumes."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.api.observability.metrics import volume_samples
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.replicated_volumes import replication_problems
from manager.state.view import incarnation_of
from manager.store.tables import Tables
from shoal.model.api.metrics import METRICS
from shoal.model.api.problems import Problem
from shoal.model.container import Mount
from shoal.model.ids import NodeID
from shoal.model.objects import StoredObject
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import (
    CopyReport,
    CopyState,
    NodeReplication,
    ReplicationReport,
)
from shoal.model.states import NodeState
from tests.builders import at, make_node, make_service, make_spec, tables

A, B, GIB = NodeID("a"), NodeID("b"), 1 << 30
DB = make_service("db", make_spec(name="db", mounts=(Mount(type="volume", source="data"),)))


def volume(name: str = "data", **changes: Any) -> ReplicatedVolume:
    roles = {"phase": Phase.REPLICATED, "primary": A, "copies": (A, B), "current": (A, B)}
    record = VolumeRecord(name=name, uid=f"uid-{name}", epoch=3, **{**roles, **changes})
    return ReplicatedVolume(
        id=ReplicatedVolume.id_for(name),
        record=record,
        incarnation=incarnation_of(tables()),
        stale_since=None if record.is_redundant else at(5),
    )


def report(node: NodeID, **fields: Any) -> NodeReplication:
    copy = CopyReport(record=volume().record, **{"is_complete": True, **fields})
    return NodeReplication(
        id=NodeReplication.id_for(node), report=ReplicationReport(copies=(copy,))
    )


def cluster(*objects: StoredObject, down: str = "") -> Tables:
    nodes = (make_node(n, state=NodeState.DOWN if n in down else NodeState.READY) for n in "ab")
    return tables(*nodes, DB, *objects)


def problems(*objects: StoredObject, down: str = "") -> list[Problem]:
    found = replication_problems(cluster(*objects, down=down))
    return list(found)


@pytest.mark.parametrize(
    "calm",
    [
        volume(),
        volume(successor=B),
        volume(phase=Phase.CREATING, current=(A,)),
        volume(phase=Phase.CONVERTING, current=(A,)),
    ],
)
def test_healthy_or_new_volume_is_no_problem(calm: ReplicatedVolume) -> None:
    assert problems(calm, report(A, used_bytes=GIB), report(B)) == []


def test_volumes_with_one_copy_share_a_warning() -> None:
    (found,) = problems(volume(current=(A,)), volume("logs", current=(A,)), down="b")
    assert (found.kind, found.severity) == ("volume-one-copy", "warning")
    assert found.title == "Volumes data and logs have one copy only"
    assert found.reason.count("host-b is down") == 1
    assert (found.services, found.hosts, found.since) == (("db",), ("host-b",), at(5))


def test_copy_on_a_down_node_is_part_of_its_problem_and_marks_no_service_as_failing() -> None:
    (found,) = diagnose(cluster(volume(current=(A,)), down="b"), (), Facts(now=at(10)))
    assert (found.id, found.severity, found.services) == ("host/b", "error", ())
    assert "Volume data has one copy only" in found.reason
    assert "a failed disk loses the data" in found.reason
    first, second, *others = (action.command for action in found.actions)
    assert (first.endswith("systemctl restart shoal"), second) == (True, "shoal volume ls")
    assert first not in others


def test_stale_copy_that_only_the_owner_may_promote_stays_its_own_problem() -> None:
    view = cluster(volume(current=(A,)), report(B), down="a")
    kinds = [found.kind for found in diagnose(view, (), Facts(now=at(10)))]
    assert kinds == ["volume-unavailable", "host-lost"]


def test_one_copy_stays_the_same_problem_while_the_other_catches_up() -> None:
    (down,) = problems(volume(current=(A,)), down="b")
    (back,) = problems(volume(current=(A,)), report(A, state=CopyState.SYNCING, progress=40))
    assert back.id == down.id
    assert "40%" in back.reason


def test_one_copy_names_the_error_of_the_other_node() -> None:
    (found,) = problems(volume(current=(A,)), report(B, error="the disk is full"))
    assert "on host-b: the disk is full" in found.reason


@pytest.mark.parametrize("is_complete", [True, False])
def test_unavailable_volume_offers_only_a_complete_stale_copy(is_complete: bool) -> None:
    (found,) = problems(volume(current=(A,)), report(B, is_complete=is_complete), down="a")
    assert (found.severity, found.title) == ("critical", "Volume data is unavailable")
    offers = [action for action in found.actions if "promote" in action.command]
    commands = ["shoal volume promote data --node host-b"] * is_complete
    assert [action.command for action in offers] == commands
    assert all("lose" in action.label and action.request is None for action in offers)


def test_restored_volume_is_unconfirmed() -> None:
    restored = replace(volume(), incarnation=volume().incarnation + 1)
    (found,) = problems(restored, report(A), down="b")
    assert found.kind == "volume-unconfirmed"
    assert found.actions[-1].command == "shoal volume promote data --node host-a"


def test_volume_that_has_not_grown_is_filling() -> None:
    full = report(A, used_bytes=2 * GIB - (50 << 20))
    (found,) = problems(volume(), full, report(B, error="no room to grow"))
    assert found.title == "Volume data is almost full"
    assert "On host-b: no room to grow" in found.reason


def test_metrics_show_the_state_of_each_copy() -> None:
    view = cluster(volume(current=(A,)), report(A, used_bytes=GIB), down="b")
    samples = list(volume_samples(view))
    assert {(sample.metric, *sample.labels[2:]): sample.value for sample in samples} == {
        ("volume_current_copies",): 1,
        ("volume_state", "one copy only"): 1,
        ("volume_size_bytes",): 2 * GIB,
        ("volume_used_bytes",): GIB,
        ("volume_copy_state", "host-a", "a", "primary"): 1,
        ("volume_copy_state", "host-b", "b", "down"): 1,
    }
    assert all(len(found.labels) == len(METRICS[found.metric].labels) for found in samples)


@pytest.mark.parametrize(
    ("returned", "now", "is_planned"),
    [(8, 10, True), (8, 300, False), (1, 10, False)],
    ids=["after a reboot", "overdue", "dropped while its node was up"],
)
def test_copy_that_catches_up_after_its_node_has_returned_is_planned(
    returned: int, now: int, is_planned: bool
) -> None:
    view = cluster(volume(current=(A,), size=GIB))
    node = view.node(B)
    view.put(replace(node, session=replace(node.session, since=at(returned))))
    (found,) = (
        p for p in diagnose(view, (), Facts(now=at(now))) if p.kind == "volume-one-copy"
    )
    assert found.is_planned is is_planned

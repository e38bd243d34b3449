"""A hold stops a volume's tasks; how it finishes decides where they restart."""

import pytest

from manager.apps.services.member_readiness import Presences
from manager.monitoring.problems.volumes import volume_actions
from manager.orchestration.control_loop.table import TABLE
from manager.reboots.obstacles import before_moves, before_order
from manager.store.tables import Tables
from manager.volumes.moves import (
    awaited_reboot,
    finish,
    new_hold,
    places_of,
    status_of,
    stopped_hold,
)
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.changes import Decision
from shoal.model.container import Mount
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition, NotFound
from shoal.model.nodes.reboots import QUEUE, QueuedNode, RebootPhase, RollingReboot, Selection
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState, TaskState
from tests.builders import (
    Ids,
    at,
    make_cluster,
    make_node,
    make_service,
    make_spec,
    make_task,
    settle,
    tables,
)

DATA, LOGS = (Mount(type="volume", source=name, target=f"/{name}") for name in ("data", "logs"))
SPEC = make_spec(mounts=(DATA,))
MOVE = HoldRequest(volumes=("data",), source="n1", target="n2")


def lead(view: Tables, seconds: float = 0) -> list[str | None]:
    """Run all deciders once; return the nodes of the wanted tasks."""
    ids = Ids()
    for row in TABLE:
        for key in list(row.all_keys(view)):
            settle(view, row.decide(view, key, at(seconds), ids))
    return [task.node_id for task in view.tasks() if task.wanted]


def cluster(spec: ServiceSpec = SPEC) -> Tables:
    service = make_service(spec=spec)
    view = tables(
        make_cluster(), make_node("n1"), make_node("n2"), service, make_task("t1", service)
    )
    assert lead(view) == ["n1"]
    return view


def held() -> Tables:
    view = cluster()
    view.put(new_hold(view, MOVE, "h", at(0)))
    assert lead(view) == [None]
    with pytest.raises(FailedPrecondition, match="still use"):
        stopped_hold(view, "h")
    ended = TaskState.SHUTDOWN
    view.put(make_task("t1", make_service(spec=SPEC), state=ended, desired_state=ended))
    assert lead(view) == [None]
    return view


def test_service_follows_its_volume_after_a_move() -> None:
    view = held()
    with pytest.raises(Conflict):
        new_hold(view, MOVE, "second", at(0))
    settle(view, Decision(groups=(finish(view, stopped_hold(view, "h"), at(0)),)))
    assert lead(view) == ["n2"]


def test_hold_status_reports_stop_time_and_starting_tasks() -> None:
    view = cluster()
    assert status_of(view, new_hold(view, MOVE, "h", at(0))).stop_seconds == 15
    service = make_service(spec=SPEC)
    for desired, is_starting in ((TaskState.RUNNING, True), (TaskState.READY, False)):
        view.put(make_task("t1", service, state=TaskState.READY, desired_state=desired))
        assert [place.is_starting for place in places_of(view, "data")] == [is_starting]


def test_service_restarts_on_source_node_when_hold_expires() -> None:
    view = held()
    assert lead(view, 31) == ["n1"]
    with pytest.raises(NotFound, match="expired"):
        stopped_hold(view, "h")


@pytest.mark.parametrize(("state", "host"), [(NodeState.DOWN, "n2"), (NodeState.READY, "n1")])
def test_restore_on_other_node_moves_service_only_if_its_node_is_down(
    state: NodeState, host: str
) -> None:
    view = cluster()
    view.put(make_node("n1", state=state))
    view.put(new_hold(view, HoldRequest(volumes=("data",), target="n2"), "h", at(0)))
    lead(view)
    settle(view, Decision(groups=(finish(view, stopped_hold(view, "h"), at(0)),)))
    assert lead(view) == [host]


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (make_spec(mounts=(DATA, LOGS)), "also move logs"),
        (make_spec(mounts=(DATA,), labels={"shoal.volumes.pin": "false"}), "cannot move"),
        (
            make_spec(mounts=(DATA,), placement=Placement(constraints=("node.id==n1",))),
            "rule out",
        ),
    ],
)
def test_move_that_would_strand_a_service_is_rejected(spec: ServiceSpec, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason):
        new_hold(cluster(spec), MOVE, "h", at(0))


def reboot_of(node: str, phase: RebootPhase) -> RollingReboot:
    return RollingReboot(
        id=RollingReboot.id_for(QUEUE),
        uid="q",
        incarnation=1,
        selection=Selection.NAMED,
        nodes=(QueuedNode(node_id=node, name=node, boot_id="b", phase=phase),),
        since=at(0),
        deadline=at(900),
    )


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_move_waits_for_the_reboot_of_either_node(node: str) -> None:
    view = cluster()
    view.put(reboot_of(node, RebootPhase.QUEUED))
    with pytest.raises(Conflict, match=f"the rolling reboot of host-{node}"):
        new_hold(view, MOVE, "h", at(0))
    view.put(reboot_of(node, RebootPhase.DONE))
    assert not awaited_reboot(view, MOVE)
    view.put(NodeShutdown(id=NodeShutdown.id_for(node), boot_id="b"))
    assert "shutting down" in awaited_reboot(view, MOVE)


def test_reboot_waits_for_a_move_until_its_service_runs_again() -> None:
    view = held()
    target = view.node("n2")
    assert before_order(view, target, Presences(view), at(1)) == "the transfer of volume data"
    settle(view, Decision(groups=(finish(view, stopped_hold(view, "h"), at(0)),)))
    assert lead(view) == ["n2"]
    assert "to start after the move" in before_moves(view, target, Presences(view), at(1))
    (task,) = (task for task in view.tasks() if task.wanted)
    view.put(make_task(task.id, make_service(spec=SPEC), node="n2"))
    assert not before_moves(view, target, Presences(view), at(1))


def test_copy_that_a_move_left_is_advised_first_if_the_target_is_lost() -> None:
    view = held()
    settle(view, Decision(groups=(finish(view, stopped_hold(view, "h"), at(0)),)))
    view.put(make_node("n2", state=NodeState.DOWN))
    lead(view)
    (task,) = view.pending_tasks()
    command = "shoal volume use data --node host-n1"
    assert next(volume_actions(view, task)).command == command
    assert task.status.err.index(command) < task.status.err.index("volume restore")

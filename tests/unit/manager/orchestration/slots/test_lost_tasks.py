"""A replica on a node that is down, from the outage until it is replaced or back."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.api.engine.wire.tasks import task_json
from manager.cluster_objects.list_filters import list_tasks
from manager.orchestration.slots.transitions import REPORT_TIME
from manager.state.serving import count_tasks
from shoal.common.engine_http.query import Filters
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import (
    NodeSession,
    Service,
    Task,
    UpdatedSlot,
    UpdateProgress,
    UpdateStatus,
)
from shoal.model.spec.cluster import ClusterSpec, OrchestrationConfig
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement, RestartPolicy
from shoal.model.states import NodeState, UpdateState
from shoal.model.states import TaskState as S
from shoal.model.stored_causes import Why
from tests.builders import SECOND, make_cluster, make_node, make_service, make_spec, make_task
from tests.properties.world import World
from tests.unit.manager.orchestration.rollouts import with_image

PINNED = Placement(constraints=("node.labels.name==n1",))


class Outage(World):
    """The task `lost` runs on n1, which has just gone down; n2 is ready."""

    def __init__(self, spec: ServiceSpec, state: S = S.RUNNING, history: int = 5) -> None:
        super().__init__()
        orchestration = OrchestrationConfig(task_history_retention_limit=history)
        self.put(make_cluster(spec=ClusterSpec(orchestration=orchestration)))
        self.put(make_node("n2", subnet="10.128.2.0/24"))
        self.put(make_service(spec=spec))
        self.put(make_task("lost", self.service, state=state))
        self.set_state(NodeState.DOWN)

    def set_state(self, state: NodeState) -> None:
        self.wait(10)
        since = self.now if state is NodeState.DOWN else None
        labels = {"name": "n1"}
        self.put(
            make_node(state=state, labels=labels, subnet="10.128.1.0/24", down_since=since)
        )
        self.decide()
        self.decide()

    def run(self) -> None:
        self.settle(timedelta(minutes=1))

    @property
    def service(self) -> Service:
        found = self.tables.service(ServiceID("s1"))
        assert found is not None
        return found

    @property
    def lost(self) -> Task:
        found = self.tables.task(TaskID("lost"))
        assert found is not None
        return found

    def wanted(self) -> list[str]:
        return [task.id for task in self.tables.tasks() if task.wanted]


@pytest.mark.parametrize("condition", ["any", "on-failure", "none"])
def test_successor_starts_at_once_and_takes_over_when_it_runs(condition: str) -> None:
    world = Outage(make_spec(restart=RestartPolicy(condition=condition, delay=30 * SECOND)))
    [successor] = world.tables.tasks_of_node(NodeID("n2"))
    assert (successor.desired_state, successor.start_after) == (S.RUNNING, None)
    assert successor.reason == "replaces task lost: node host-n1 is down"
    assert world.lost.wanted
    world.run()
    assert world.wanted() == [successor.id]
    assert world.lost.reason == "node host-n1 is down"


@pytest.mark.parametrize("state", [S.STARTING, S.RUNNING])
@pytest.mark.parametrize("placement", [None, PINNED])
def test_successor_that_does_not_run_yet_is_stopped_when_the_node_returns(
    state: S, placement: Placement | None
) -> None:
    world = Outage(make_spec(placement=placement), state)
    world.set_state(NodeState.READY)
    world.run()
    assert world.wanted() == ["lost"]


@pytest.mark.parametrize("history", [0, 1, 5])
def test_task_is_kept_if_its_successor_fails_permanently(history: int) -> None:
    world = Outage(make_spec(restart=RestartPolicy(condition="none")), history=history)
    world.fails = lambda task: task.id != "lost"
    world.run()
    assert world.wanted() == ["lost"]
    world.set_state(NodeState.READY)
    world.run()
    assert world.wanted() == ["lost"]
    world.set_state(NodeState.DOWN)
    assert len(world.wanted()) == 2, "the next outage gets a new successor"


def test_task_that_completes_after_the_outage_is_not_run_again() -> None:
    world = Outage(make_spec(restart=RestartPolicy(condition="none")))
    world.set_state(NodeState.READY)
    world.run()
    world.report(world.lost, S.COMPLETE)
    world.run()
    assert world.wanted() == []


def test_task_that_lost_power_is_restarted_as_soon_as_its_node_reports_that() -> None:
    world = Outage(make_spec(placement=PINNED, restart=RestartPolicy(condition="none")))
    world.set_state(NodeState.READY)
    error = f"task: non-zero exit (255): {Why.EXIT_CODE_LOST()}"
    world.put(replace(world.lost, status=replace(world.lost.status, state=S.FAILED, err=error)))
    world.decide()
    [new] = (task for task in world.tables.tasks() if task.wanted)
    assert (new.desired_state, new.node_id) == (S.RUNNING, "n1")


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_starting_successor_is_kept_until_the_node_has_reported(*, has_rebooted: bool) -> None:
    world = Outage(make_spec())
    [successor] = world.tables.tasks_of_node(NodeID("n2"))
    world.report(successor, S.STARTING)
    session = NodeSession(manager=NodeID("m1"), session="new", since=world.now)
    world.put(replace(make_node(subnet="10.128.1.0/24"), session=session))
    world.decide()
    assert world.wanted() == ["lost", successor.id]
    if has_rebooted:
        world.report(world.lost, S.FAILED)
    world.wait(REPORT_TIME.seconds)
    world.decide()
    assert world.wanted() == [successor.id if has_rebooted else "lost"]


def test_outdated_task_stops_before_its_successor_starts_on_the_same_node() -> None:
    world = Outage(make_spec(placement=PINNED))
    world.put(
        replace(world.lost, spec_version=0, service_spec=with_image(world.service.spec, "old"))
    )
    world.set_state(NodeState.READY)
    world.obey()  # the successor gets its image
    world.decide()
    [new] = (task for task in world.tables.tasks() if task.wanted)
    assert (new.desired_state, new.replaces) == (S.READY, "lost")


def test_update_misses_its_deadline_if_the_new_task_is_lost_and_cannot_move() -> None:
    world = Outage(make_spec(placement=PINNED), S.STARTING)
    progress = UpdateProgress(
        spec_version=world.service.spec_version,
        total=1,
        slots=(UpdatedSlot(task=world.lost.id, begun_at=world.now),),
    )
    status = UpdateStatus(state=UpdateState.UPDATING, started_at=world.now)
    world.put(replace(world.service, update=progress, update_status=status))
    world.settle()
    assert (world.service.update_status or status).state is UpdateState.PAUSED


def test_lost_task_is_shown_to_clients_as_shutdown() -> None:
    world = Outage(make_spec(placement=PINNED))
    shown = task_json(world.tables, world.lost, {})
    assert shown["DesiredState"] == "shutdown"
    assert "node host-n1 is down" in str(shown["Status"])
    assert count_tasks(world.tables, world.service).running == 0
    wanted = Filters({"desired-state": ("running",)})
    assert world.lost not in list_tasks(world.tables, wanted)
    world.set_state(NodeState.READY)
    assert task_json(world.tables, world.lost, {})["DesiredState"] == "running"
    assert list_tasks(world.tables, wanted) == [world.lost]

"""A node's shutdown: which tasks move, stay and wait; all deciders take part."""

from datetime import datetime, timedelta

import pytest
from msgspec.structs import replace

from manager.orchestration.nodes.shutdowns import moves_are_done
from manager.state.view import is_shutting_down
from shoal.model.ids import NodeID
from shoal.model.objects import NodeSession
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown, Stage
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import AnonymousVolumes
from tests.builders import GIB, make_resources
from tests.properties.world import World
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST
from tests.unit.manager.orchestration.scheduler.test_sidecars import Pairs

MINUTE = timedelta(minutes=1)


def shutdown_of(node: str, now: datetime) -> NodeShutdown:
    identity = NodeShutdown.id_for(node)
    return NodeShutdown(id=identity, created_at=now, boot_id="b1", is_requested=True)


def report(world: World, node: str, boot_id: str = "b1", *, shuts_down: bool = False) -> None:
    machine = MachineReport(boot_id=boot_id, is_shutting_down=shuts_down)
    session = "s1" if shuts_down else ""
    world.put(NodeMachine(id=NodeMachine.id_for(node), report=machine, session=session))


def request_reboot(world: World, node: str) -> None:
    report(world, node)
    world.put(shutdown_of(node, world.now))


class Nodes(Pairs):
    """Tasks start on n1, since the other nodes are paused until `open_others`."""

    def __init__(self) -> None:
        super().__init__()
        for name in ("n2", "n3"):
            self.set_node(name, availability="pause")

    def open_others(self, **more: object) -> None:
        self.settle()
        for name in ("n2", "n3"):
            self.set_node(name, **more)

    def power_off(self) -> None:
        report(self, "n1", shuts_down=True)
        self.settle(MINUTE)
        assert self.tables.keyed(NodeShutdown, "n1").stage is Stage.RELEASED
        self.set_node("n1", state=NodeState.DOWN, lost_since=self.now, down_since=self.now)

    def places_after(self, minutes: int, name: str = "db") -> list[str]:
        self.settle(minutes * MINUTE)
        return [task.node_id or task.status.err for task in self.wanted(name)]


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


def test_only_as_many_tasks_move_as_have_room(nodes: Nodes) -> None:
    for name in ("a", "b", "c"):
        nodes.deploy(name, "", reserve=make_resources(0, GIB))
    nodes.open_others(resources=make_resources(1, GIB))
    request_reboot(nodes, "n1")
    assert sorted(place for name in "abc" for place in nodes.places(name)) == ["n1", "n2", "n3"]
    assert moves_are_done(nodes.tables, NodeID("n1"))


def test_volumes_jobs_and_global_tasks_stay_while_the_machine_is_up(nodes: Nodes) -> None:
    nodes.deploy()
    nodes.deploy("agent", "", mode=ServiceMode(global_=Global()))
    nodes.open_others()
    nodes.settle()
    before = [*nodes.wanted(), *nodes.wanted("agent")]
    request_reboot(nodes, "n1")
    nodes.deploy("job", "", mode=ServiceMode(replicated_job=ReplicatedJob()))
    assert nodes.places("job") != ["n1"]
    assert [*nodes.wanted(), *nodes.wanted("agent")] == before


def test_update_of_global_service_skips_the_node_until_it_is_back(nodes: Nodes) -> None:
    mode = ServiceMode(global_=Global())
    nodes.deploy("agent", "", mode=mode)
    nodes.open_others()
    request_reboot(nodes, "n1")
    nodes.settle()
    nodes.deploy("agent", "", mode=mode, image="app:2")
    nodes.settle()
    assert {task.node_id: task.spec_version for task in nodes.wanted("agent")}["n1"] == 1
    report(nodes, "n1", "b2")
    nodes.settle()
    assert [task.spec_version for task in nodes.wanted("agent")] == [2, 2, 2]


def test_failing_replacement_leaves_the_moves_unfinished(nodes: Nodes) -> None:
    nodes.deploy("web", "", update=START_FIRST)
    nodes.open_others()
    nodes.fails = lambda task: task.node_id != "n1"
    request_reboot(nodes, "n1")
    for _ in range(40):
        nodes.wait(2)
        nodes.decide()
        nodes.obey()
        assert not moves_are_done(nodes.tables, NodeID("n1"))
    assert nodes.wanted("web")[0].status.state is TaskState.RUNNING


@pytest.mark.parametrize("update", [None, START_FIRST])
def test_sidecar_moves_with_its_owner(nodes: Nodes, update: object) -> None:
    nodes.owner(update=update)
    nodes.sidecar(update=update)
    nodes.open_others()
    request_reboot(nodes, "n1")
    assert nodes.owners() == [nodes.only("vpn")]
    assert nodes.places("vpn") == nodes.places("client") != ["n1"]
    assert moves_are_done(nodes.tables, NodeID("n1"))


def test_owner_stays_with_its_sidecars_volume(nodes: Nodes) -> None:
    nodes.owner()
    nodes.sidecar(volumes="data")
    nodes.open_others()
    before = nodes.only("vpn")
    request_reboot(nodes, "n1")
    nodes.settle()
    assert nodes.only("vpn") == before
    assert moves_are_done(nodes.tables, NodeID("n1"))


@pytest.mark.parametrize("is_back", [True, False])
def test_anonymous_volume_waits_ten_minutes(nodes: Nodes, is_back: bool) -> None:
    nodes.deploy("db", "", labels={APP_LABEL: "shop"})
    nodes.open_others()
    service = nodes.tables.service_named("db").id
    identity, names = AnonymousVolumes.id_for(service), {"/data": "v1"}
    nodes.put(AnonymousVolumes(id=identity, node_id=NodeID("n1"), hostname="n1", names=names))
    nodes.power_off()
    assert nodes.places_after(9)[0].startswith("waits for volume v1 (/data) on host-n1")
    if is_back:
        nodes.set_node("n1")
        report(nodes, "n1", "b2")
    assert (nodes.places_after(11) == ["n1"]) is is_back
    assert not is_shutting_down(nodes.tables, NodeID("n1"))


def test_report_of_an_earlier_session_does_not_count(nodes: Nodes) -> None:
    """The node has returned through a manager that stores no reports of machines."""
    nodes.deploy()
    nodes.open_others()
    nodes.power_off()
    node = nodes.tables.node(NodeID("n1"))
    nodes.put(replace(node, session=NodeSession(manager=NodeID("m1"), session="s2")))
    assert nodes.places_after(1) == ["n1"]
    assert not is_shutting_down(nodes.tables, NodeID("n1"))


def test_nobody_is_advised_to_give_up_a_volume_until_its_node_counts_as_lost(
    nodes: Nodes,
) -> None:
    nodes.deploy()
    nodes.open_others()
    nodes.power_off()
    assert nodes.places_after(9)[0].endswith("rebooting); it starts when the node is back")
    assert "last resort" in nodes.places_after(11)[0]


def test_node_is_not_released_while_a_task_is_within_its_grace_period(nodes: Nodes) -> None:
    nodes.deploy("worker", "", stop_grace_period=600 * 10**9)
    nodes.open_others()
    report(nodes, "n1", shuts_down=True)
    for _ in range(20):
        nodes.decide()
        nodes.wait(30)
    assert nodes.tables.keyed(NodeShutdown, "n1").stage is Stage.STOPPING
    nodes.settle(MINUTE)
    assert nodes.tables.keyed(NodeShutdown, "n1").stage is Stage.RELEASED


def test_time_for_a_nodes_return_begins_after_its_tasks_grace_periods(nodes: Nodes) -> None:
    nodes.deploy(stop_grace_period=20 * 60 * 10**9)
    nodes.open_others()
    nodes.power_off()
    began = nodes.now
    nodes.settle(29 * MINUTE)
    assert is_shutting_down(nodes.tables, NodeID("n1"))
    nodes.settle(began + 31 * MINUTE - nodes.now)
    assert not is_shutting_down(nodes.tables, NodeID("n1"))

"""A rolling reboot stops each service as seldom as possible, and as often as its plan says."""

from collections import Counter

import pytest
from msgspec.structs import replace

from manager.apps.services.member_readiness import Presences
from manager.orchestration.tasks import update_rules
from manager.reboots import requests, turns
from manager.reboots.plan import reboot_plan
from manager.state.view import is_shutting_down
from shoal.model.changes import Group
from shoal.model.nodes.reboots import QUEUE, QueueState, RebootPhase, RollingReboot, Selection
from shoal.model.objects import ManagerInfo
from shoal.model.replication.requests import Action
from shoal.model.shoal_labels import REBALANCE
from shoal.model.states import NodeRole
from tests.builders import Ids
from tests.unit.manager.orchestration.nodes.test_shutdowns import report
from tests.unit.manager.orchestration.replication.cluster import Cluster
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST


class Servers(Cluster):
    """The nodes n1, n2 and so on. The last `managers` are managers, and the last one leads."""

    def __init__(self, nodes: int = 3, managers: int = 0) -> None:
        super().__init__(nodes)
        self.leader = f"n{nodes}" if managers else None
        for name in list(self.agents)[nodes - managers :]:
            self.set_node(name, role=NodeRole.MANAGER, manager=ManagerInfo(addr=name))
        for name in self.agents:
            report(self, name, "old")

    def database(self, name: str, primary: str, secondary: str) -> None:
        self.deploy(name, name)
        for node in (secondary, primary):
            assert self.request(Action.MOVE, name, node) == "done"
        assert self.roles(name) == f"{primary} {secondary}"

    def service(self, name: str, node: str, **more) -> None:
        others = [other for other in self.tables.nodes() if other.id != node]
        for other in others:
            self.put(replace(other, spec=replace(other.spec, availability="pause")))
        self.deploy(name, "", **more)
        for other in others:
            self.put(other)
        assert self.place(name) == node

    def reboot(self, *names: str) -> tuple[str, dict[str, int]]:
        """Reboot nodes as planned; return their order, and how often each service has moved."""
        view, selection = self.tables, Selection.NAMED if names else Selection.ALL
        nodes = requests.chosen_nodes(view, selection, names, self.leader)
        plan = reboot_plan(view, nodes, self.leader, self.now, Ids("p"))
        known, order = {task.id for task in view.tasks()}, []
        self.put(requests.new_queue(view, selection, nodes, "q", self.now))
        while (queue := view.keyed(RollingReboot, QUEUE)).is_running:
            seen = turns.Observed(now=self.now, leader=self.leader, presences=Presences(view))
            self._commit(Group(turns.advance(view, queue, seen)))
            entry = queue.current
            if entry and entry.phase is RebootPhase.REBOOTING and entry.node_id not in order:
                assert is_shutting_down(view, entry.node_id)
                order.append(entry.node_id)
                report(self, entry.node_id, "new")
            self.run(4)
        self.run(120)
        assert queue.state is QueueState.FINISHED
        assert order == [node.id for node in plan.nodes]
        moves = Counter(task.service_spec.name for task in view.tasks() if task.id not in known)
        assert moves == Counter(name for node in plan.nodes for name in node.restarts)
        return " ".join(order), moves


@pytest.mark.parametrize("names", [(), ("n1", "n2")])
def test_second_copy_reboots_before_the_primary(names):
    servers = Servers(2)
    servers.database("db", "n1", "n2")
    assert servers.reboot(*names) == ("n2 n1", {"db": 1})


def test_plan_announces_both_restarts_if_no_order_suits_all_databases():
    servers = Servers(2)
    servers.database("a", "n1", "n2")
    servers.database("b", "n1", "n2")
    servers.database("c", "n2", "n1")
    assert servers.reboot() == ("n2 n1", {"a": 1, "b": 1, "c": 2})


@pytest.mark.parametrize(
    ("nodes", "managers", "order", "restarts"), [(4, 3, "n2 n3 n4 n1", 1), (2, 1, "n1 n2", 2)]
)
def test_manager_with_a_second_copy_is_before_a_worker_only_if_the_quorum_lasts(
    nodes, managers, order, restarts
):
    servers = Servers(nodes, managers)
    servers.database("db", "n1", servers.leader)
    assert servers.reboot() == (order, {"db": restarts})


def test_stop_first_services_move_to_nodes_that_have_had_their_turn():
    servers = Servers(4)
    for name, node in zip("abcd", ("n1", "n1", "n2", "n4"), strict=True):
        servers.service(name, node)
    assert servers.reboot() == ("n3 n1 n2 n4", dict.fromkeys("abcd", 1))


def test_stop_first_service_prefers_a_busy_node_that_does_not_reboot():
    servers = Servers(3)
    servers.service("cache", "n1")
    servers.service("other", "n3")
    assert servers.reboot("n1", "n2") == ("n1 n2", {"cache": 1})


def test_lone_worker_is_announced_and_does_not_stop_again_to_return(monkeypatch):
    monkeypatch.setattr(update_rules, "is_lone_worker", lambda *_: True)
    servers = Servers(2)
    servers.service("worker", "n1", update=START_FIRST, labels={REBALANCE: "true"})
    assert servers.reboot("n1") == ("n1", {"worker": 1})

from typing import Any

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.connection_draining import (
    NOTHING_APPLIED,
    AppliedProgress,
    ConnectionDraining,
    DrainingResult,
    OwnSession,
    SessionHolder,
)
from manager.ingress.traefik_service import proxy_spec
from shoal.model.changes import Event
from shoal.model.ids import NodeID, TaskID
from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import Applied, Task
from shoal.model.spec.service import EndpointSpec, PortConfig
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from tests.unit.manager.dispatcher.assignments.test_networks import (
    N1,
    N2,
    N3,
    NodeAssignments,
    node,
    placed,
)
from tests.unit.manager.orchestration.allocator.objects import network, service

M1, M2 = NodeID("m1"), NodeID("m2")
T1 = TaskID("t1")
STOPPED_AT = 50
PORT = PortConfig(protocol="tcp", target_port=80, published_port=8080)


class Cluster:
    """Task t1 of web runs on n1, t2 on n2, both on network a; n3 has none."""

    def __init__(self, **endpoint: Any) -> None:
        web = service("web", "a", **endpoint)
        self.nodes = NodeAssignments(
            network("a"), web, placed(web, "t1", N1), placed(web, "t2", N2, 2)
        )
        self.view = self.nodes.view
        self.view._revision = 90
        for name in ("t1", "t2"):
            self.nodes.move(name, TaskState.RUNNING)
        self.drains = ConnectionDraining(M1, self.nodes.parts)
        self.seats = {n: SessionHolder(M1, 10) for n in (N1, N2, N3)}
        self.mine = {n: OwnSession(49, 10) for n in (N1, N2, N3)}
        self.written = NOTHING_APPLIED

    def task(self) -> Task:
        found = self.view.task(T1)
        assert found is not None
        return found

    def stop(self, desired: TaskState = TaskState.SHUTDOWN, guard: int = STOPPED_AT) -> None:
        self.nodes.move(T1, TaskState.RUNNING, desired_state=desired, guard=guard)
        self.drains.note(Event(before=None, after=self.task()))

    def moves(self, name: NodeID, manager: NodeID, revision: int) -> None:
        """Move a node's session to another manager."""
        self.seats[name] = SessionHolder(manager, revision)
        self.mine.pop(name, None)

    def says(self, manager: NodeID, revision: int, *tasks: TaskID) -> None:
        at = node(NodeID(f"n9-{manager}"))
        self.view.put(replace(at, id=manager, applied=Applied(revision=revision, tasks=tasks)))

    def look(self) -> DrainingResult:
        found = self.drains.check(self.view, self.mine, self.seats, self.written)
        self.written = found.record or self.written
        return found

    def drained(self) -> bool:
        return self.drains.drained(self.view, self.task())


def test_task_is_drained_once_network_peers_have_applied_the_stop() -> None:
    cluster = Cluster()
    cluster.stop()
    assert not cluster.drained()
    assert cluster.look() == DrainingResult()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)  # n1 is alone with the task, n3 is not there
    assert cluster.look() == DrainingResult(nodes=frozenset({N1}))
    assert cluster.drained()
    assert cluster.look() == DrainingResult()


def test_task_with_published_port_waits_for_every_node() -> None:
    cluster = Cluster(ports=(PORT,))
    cluster.stop()
    for name in (N1, N2, N3):
        cluster.look()
        assert not cluster.drained()
        cluster.mine[name] = OwnSession(STOPPED_AT, 10)
    cluster.look()
    assert cluster.drained()


def test_port_added_to_the_service_delays_draining() -> None:
    cluster = Cluster()
    web = cluster.view.service(cluster.task().service_id)
    assert web is not None
    cluster.nodes.put(replace(web, endpoint=replace(web.endpoint, ports=(PORT,))))
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    cluster.look()
    assert not cluster.drained()  # n3


def test_port_of_previous_spec_delays_draining() -> None:
    """Nodes may not have applied that yet when the tasks are replaced a moment later."""
    cluster = Cluster()
    web = cluster.view.service(cluster.task().service_id)
    assert web is not None
    before = replace(web.spec, endpoint_spec=EndpointSpec(ports=(PORT,)))
    cluster.nodes.put(replace(web, previous_spec=before))
    cluster.stop()
    for name in (N2, N3):
        cluster.look()
        assert not cluster.drained()
        cluster.mine[name] = OwnSession(STOPPED_AT, 10)
    cluster.mine[N1] = OwnSession(STOPPED_AT, 10)
    cluster.look()
    assert cluster.drained()


def test_port_of_removed_service_delays_draining() -> None:
    cluster = Cluster()
    web = cluster.view.service(cluster.task().service_id)
    assert web is not None
    published = replace(web, endpoint=replace(web.endpoint, ports=(PORT,)))
    cluster.drains.note(Event(before=published))
    cluster.nodes.drop(web.id)
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    cluster.look()
    assert not cluster.drained()  # n3


def test_task_without_possible_clients_is_drained_immediately() -> None:
    cluster = Cluster()
    cluster.nodes.drop("t2")
    cluster.stop()
    assert cluster.drained()
    alone = placed(service("alone"), "t3", N1)
    cluster.nodes.put(alone)
    cluster.nodes.move("t3", TaskState.RUNNING, desired_state=TaskState.SHUTDOWN)
    found = cluster.view.task(TaskID("t3"))
    assert found is not None
    assert cluster.drains.drained(cluster.view, found)


def test_host_mode_port_does_not_delay_draining() -> None:
    cluster = Cluster(ports=(replace(PORT, publish_mode="host"),))
    cluster.nodes.drop("t2")
    cluster.stop()
    assert cluster.drained()


def test_task_that_never_ran_is_drained_immediately() -> None:
    cluster = Cluster()
    cluster.nodes.move(T1, TaskState.STARTING, desired_state=TaskState.SHUTDOWN)
    cluster.drains.note(Event(before=None, after=cluster.task()))
    assert not cluster.drains
    assert cluster.drained()


def test_running_task_is_not_drained() -> None:
    cluster = Cluster()
    assert not cluster.drained()
    assert not cluster.drains


def test_removal_after_shutdown_does_not_restart_draining() -> None:
    cluster = Cluster()
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    cluster.look()
    cluster.stop(TaskState.REMOVE, guard=70)
    assert cluster.drained()


def test_an_ended_task_is_forgotten() -> None:
    cluster = Cluster()
    cluster.stop()
    cluster.nodes.move(T1, TaskState.SHUTDOWN, desired_state=TaskState.SHUTDOWN)
    cluster.drains.note(Event(before=None, after=cluster.task()))
    assert not cluster.drains
    cluster.stop()
    cluster.drains.note(Event(before=cluster.task(), after=None))
    assert not cluster.drains


def test_node_without_session_is_not_waited_for() -> None:
    cluster = Cluster()
    cluster.stop()
    del cluster.mine[N2]
    del cluster.seats[N2]
    assert cluster.look().nodes == {N1}


@pytest.mark.parametrize("end", ["returns", "is down", "has the last replica"])
def test_task_of_an_app_waits_for_a_node_that_is_about_to_reconnect(end: str) -> None:
    cluster = Cluster()
    spec = replace(cluster.task().service_spec, labels={APP_LABEL: "shop"})
    cluster.view.put(replace(cluster.task(), service_spec=spec))
    cluster.stop()
    del cluster.mine[N2], cluster.seats[N2]
    assert not cluster.look().nodes
    if end == "returns":
        cluster.seats[N2], cluster.mine[N2] = SessionHolder(M1, 60), OwnSession(60, 60)
    elif end == "is down":
        cluster.view.put(replace(node(N2), state=NodeState.DOWN))
    else:
        cluster.nodes.move("t2", TaskState.STARTING)
    assert cluster.look().nodes == {N1}


def test_draining_waits_until_task_node_has_a_session() -> None:
    cluster = Cluster()
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    seat = cluster.seats.pop(N1)
    assert cluster.look() == DrainingResult()
    cluster.seats[N1] = seat
    assert cluster.look().nodes == {N1}


def test_sessions_on_another_manager_count_by_its_record() -> None:
    cluster = Cluster()
    cluster.moves(N2, M2, 20)
    cluster.stop()
    cluster.look()
    assert not cluster.drained()
    cluster.says(M2, 60)
    cluster.look()
    assert not cluster.drained()
    cluster.says(M2, 60, T1)
    assert cluster.look().nodes == {N1}


def test_record_older_than_a_session_does_not_cover_it() -> None:
    cluster = Cluster()
    cluster.moves(N2, M2, 61)
    cluster.says(M2, 60, T1)
    cluster.stop()
    cluster.look()
    assert not cluster.drained()
    cluster.says(M2, 61, T1)
    cluster.look()
    assert cluster.drained()


def test_opening_session_counts_as_having_applied_nothing() -> None:
    cluster = Cluster()
    cluster.stop()
    cluster.mine[N2] = OwnSession(0, 0)
    cluster.look()
    assert not cluster.drained()


def test_manager_writes_progress_once_for_other_managers_tasks() -> None:
    cluster = Cluster()
    cluster.moves(N1, M2, 20)
    cluster.stop()
    assert cluster.look().record is None
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    assert cluster.look().record == Applied(revision=90, tasks=(T1,))
    assert cluster.look() == DrainingResult()
    cluster.mine[N2] = OwnSession(85, 80)  # it reconnected, but the record is newer
    assert cluster.look() == DrainingResult()
    cluster.view._revision = 99
    cluster.mine[N2] = OwnSession(97, 95)
    assert cluster.look().record == Applied(revision=99, tasks=(T1,))
    assert not cluster.drains.drained(cluster.view, cluster.task())  # another manager decides


def test_drained_state_is_written_when_node_changes_manager() -> None:
    cluster = Cluster()
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    assert cluster.look().nodes == {N1}
    cluster.moves(N1, M2, 55)  # perhaps before it got the change
    assert cluster.look().record == Applied(revision=90, tasks=(T1,))


def test_session_not_yet_in_memory_is_waited_for() -> None:
    cluster = Cluster()
    cluster.moves(N1, M2, 20)
    cluster.stop()
    cluster.mine[N2] = OwnSession(95, 93)
    assert cluster.look() == DrainingResult()


def test_lost_manager_is_not_waited_for() -> None:
    cluster = Cluster()
    cluster.moves(N2, M2, 20)
    cluster.stop()
    cluster.look()
    del cluster.seats[N2]  # the session keys of a manager end with its lease
    assert cluster.look().nodes == {N1}


def test_progress_is_the_revision_of_the_last_message_applied() -> None:
    progress = AppliedProgress()
    assert progress.reached(9, current=True) == 0
    progress.sent(1, 10)
    progress.sent(2, 20)
    progress.sent(3, 30)
    assert progress.reached(40, current=True) == 0
    progress.applied(2)
    assert progress.reached(40, current=True) == 20
    progress.applied(3)
    assert progress.reached(40, current=False) == 30
    assert progress.reached(40, current=True) == 40


def test_progress_ignores_invalid_sequence_numbers() -> None:
    progress = AppliedProgress()
    progress.sent(1, 10)
    progress.applied(7)  # of the earlier numbering
    progress.applied(-1)
    assert progress.reached(40, current=True) == 0
    progress.applied(1)
    progress.sent(1, 30)  # complete assignments again
    assert progress.reached(40, current=True) == 10
    progress.applied(1)
    assert progress.reached(40, current=True) == 40


def test_progress_counts_split_assignments_at_the_last_message() -> None:
    progress = AppliedProgress()
    progress.sent(1, 10)
    progress.applied(1)
    progress.sent(2, 0)
    progress.sent(3, 20)
    progress.applied(2)
    assert progress.reached(40, current=True) == 10
    progress.applied(3)
    assert progress.reached(40, current=False) == 20


def test_traefik_without_session_is_waited_for_until_node_is_down() -> None:
    cluster, web = Cluster(), service("web", "a")
    proxy = replace(service("proxy"), spec=proxy_spec(IngressSpec()))
    routed = replace(web, spec=replace(web.spec, labels={"shoal.ingress.host": "a.test:80"}))
    for stored in (
        routed,
        proxy,
        replace(placed(proxy, "t3", N3), status=cluster.task().status),
    ):
        cluster.view.put(stored)
    cluster.stop()
    cluster.mine[N2] = OwnSession(STOPPED_AT, 10)
    for sessions in (cluster.mine, cluster.seats):  # the store sees the session end a bit later
        del sessions[N3]
        cluster.look()
        assert not cluster.drained()
    cluster.view.put(replace(node(N3), state=NodeState.DOWN))
    cluster.look()
    assert cluster.drained()

from typing import Any

import msgspec

from manager.dispatcher.assignments.builder import (
    DecryptedSecrets,
    SharedAssignments,
    TaskAssignments,
    assignments_for,
    difference,
    shared_assignments,
)
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.store.tables import Tables
from shoal.model.assignment import Assignments, NetworkEndpoint, TaskNetwork
from shoal.model.changes import Event
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.objects import (
    ContainerStatus,
    Node,
    NodeDescription,
    Service,
    StoredObject,
    Task,
    TaskStatus,
)
from shoal.model.spec.service import PortConfig
from shoal.model.states import NodeState, TaskState
from tests.unit.manager.orchestration.allocator.objects import (
    allocate_all,
    network,
    service,
    tables,
    task,
)

NO_SECRETS = DecryptedSecrets({}, lambda secret: b"")
N1, N2, N3 = NodeID("n1"), NodeID("n2"), NodeID("n3")


def node(name: NodeID) -> Node:
    return Node(
        id=name,
        addr=f"192.0.2.{name[1:]}",
        subnet=f"10.129.{name[1:]}.0/24",
        description=NodeDescription(hostname=f"host-{name}"),
    )


class NodeAssignments:
    """Nodes with the network assignments that the dispatcher sends them."""

    def __init__(self, *objects: Any) -> None:
        nodes = [node(name) for name in (N1, N2, N3)]
        self.view: Tables = allocate_all(tables(*nodes, *objects))
        self.parts = NetworkAssignments()

    def put(self, obj: StoredObject) -> frozenset[NetworkID]:
        before = self.view.put(obj)
        return self.parts.note(Event(before=before, after=obj), self.view)

    def drop(self, identity: str) -> frozenset[NetworkID]:
        return self.parts.note(Event(before=self.view.drop(identity), after=None), self.view)

    def move(self, name: str, state: TaskState, **more: Any) -> frozenset[NetworkID]:
        found = self.view.task(TaskID(name))
        assert found is not None
        status = TaskStatus(state=state, container=ContainerStatus(container_id="c" * 64))
        return self.put(msgspec.structs.replace(found, status=status, **more))

    def at(self, name: NodeID, part: SharedAssignments | None = None) -> Assignments:
        return assignments_for(
            self.view,
            name,
            part or shared_assignments(self.view),
            self.parts,
            NO_SECRETS,
            lambda task: not task.wanted,
            TaskAssignments(),
        )


def placed(of: Service, name: str, on: NodeID, slot: int = 1) -> Task:
    return task(of, name, node_id=on, slot=slot)


def small() -> NodeAssignments:
    """Two tasks of a service on network a, on two nodes; the third node has none."""
    web = service("web", "a")
    cluster = NodeAssignments(
        network("a"), web, placed(web, "t1", N1), placed(web, "t2", N2, 2)
    )
    for name in ("t1", "t2"):
        cluster.move(name, TaskState.RUNNING)
    return cluster


def test_node_receives_only_networks_it_has_tasks_on() -> None:
    cluster = small()
    assignments = cluster.at(N1)
    (found,) = assignments.networks.values()
    assert (found.name, found.subnets[0].subnet) == ("a", "10.0.1.0/24")
    assert found.vni >= 4096
    assert assignments.tasks[TaskID("t1")].networks == (
        TaskNetwork(
            network_id=NetworkID("a"), addresses=("10.0.1.3/24",), mac="02:42:0a:00:01:03"
        ),
    )
    assert assignments.endpoints["a/t2"] == NetworkEndpoint(
        network_id=NetworkID("a"),
        task_id=TaskID("t2"),
        node_id=N2,
        underlay="192.0.2.2",
        addresses=("10.0.1.4",),
        mac="02:42:0a:00:01:04",
        names=("web.2.t2", "c" * 12),
        service_id=ServiceID("web"),
        serving=True,
        slot=2,
    )
    assert assignments.services["a/web"].virtual_ips == ("10.0.1.2",)
    other = cluster.at(N3)
    assert (other.networks, other.endpoints, other.services) == ({}, {}, {})


def test_task_change_sends_only_its_endpoint() -> None:
    cluster = small()
    before = cluster.at(N1)
    assert cluster.move("t2", TaskState.RUNNING, desired_state=TaskState.SHUTDOWN) == {"a"}
    after = cluster.at(N1)
    assignments = difference(before, after)
    assert assignments is not None
    assert [(endpoint.task_id, endpoint.serving) for endpoint in assignments.endpoints] == [
        ("t2", False)
    ]
    assert (assignments.networks, assignments.services, assignments.tasks) == ((), (), ())
    cluster.move("t2", TaskState.SHUTDOWN)
    assignments = difference(after, cluster.at(N1))
    assert assignments is not None
    assert assignments.removed_endpoints == ("a/t2",)
    assert assignments.endpoints == ()
    assert cluster.at(N2).networks == {}, "nothing of it runs there any more"


def test_irrelevant_change_affects_no_network() -> None:
    cluster = small()
    cluster.at(N1)
    found = cluster.view.task(TaskID("t2"))
    assert found is not None
    assert cluster.put(msgspec.structs.replace(found, reason="because", version=9)) == set()
    assert cluster.put(msgspec.structs.replace(node(N2), version=7)) == set()
    moved = msgspec.structs.replace(node(N2), data_path_addr="198.51.100.2")
    assert cluster.put(moved) == {"a"}
    assert cluster.at(N1).endpoints["a/t2"].underlay == "198.51.100.2"


def test_endpoint_serves_only_if_state_and_desired_state_are_running() -> None:
    cluster = small()
    for state, desired, serving in (
        (TaskState.STARTING, TaskState.RUNNING, False),
        (TaskState.RUNNING, TaskState.RUNNING, True),
        (TaskState.RUNNING, TaskState.REMOVE, False),
    ):
        cluster.move("t2", state, desired_state=desired)
        assert cluster.at(N1).endpoints["a/t2"].serving is serving


def test_endpoint_on_down_node_stops_serving() -> None:
    """A global service's task there is never stopped, so the store says RUNNING."""
    cluster = small()
    before = cluster.at(N1)
    down = msgspec.structs.replace(node(N2), state=NodeState.DOWN)
    assert cluster.put(down) == {"a"}
    after = cluster.at(N1)
    assignments = difference(before, after)
    assert assignments is not None
    assert [(endpoint.task_id, endpoint.serving) for endpoint in assignments.endpoints] == [
        ("t2", False)
    ]
    cluster.put(msgspec.structs.replace(down, state=NodeState.READY))
    assignments = difference(after, cluster.at(N1))
    assert assignments is not None
    assert [(endpoint.task_id, endpoint.serving) for endpoint in assignments.endpoints] == [
        ("t2", True)
    ]


def test_dnsrr_service_has_aliases_and_no_virtual_ip() -> None:
    web = service("web", "a", mode="dnsrr")
    template = web.spec.task_template
    networks = (msgspec.structs.replace(template.networks[0], aliases=("db", "sql")),)
    template = msgspec.structs.replace(template, networks=networks)
    web = msgspec.structs.replace(
        web, spec=msgspec.structs.replace(web.spec, task_template=template)
    )
    cluster = NodeAssignments(network("a"), web, placed(web, "t1", N1))
    cluster.move("t1", TaskState.RUNNING)
    assignments = cluster.at(N1)
    assert assignments.services["a/web"].aliases == ("db", "sql")
    assert assignments.services["a/web"].virtual_ips == ()
    assert assignments.tasks[TaskID("t1")].networks[0].aliases == ("db", "sql")


def test_service_stays_listed_on_old_network_while_it_has_tasks() -> None:
    cluster = small()
    cluster.at(N1)
    bare = cluster.view.service(ServiceID("web"))
    assert bare is not None
    left = msgspec.structs.replace(bare, spec=service("web").spec, spec_version=2)
    assert cluster.put(left) == {"a"}
    assert cluster.at(N1).services["a/web"].virtual_ips == ("10.0.1.2",)
    assert cluster.drop("web") == {"a"}
    assert cluster.at(N1).services == {}


def test_published_port_lists_backend_address_and_node() -> None:
    ports = (PortConfig(target_port=80, published_port=8080),)
    web = service("web", ports=ports)
    labelled = msgspec.structs.replace(web.spec, labels={"shoal.ingress.local-only": "true"})
    web = msgspec.structs.replace(web, spec=labelled)
    cluster = NodeAssignments(network("in", ingress=True), web, placed(web, "t1", N1))
    found = cluster.view.task(TaskID("t1"))
    assert found is not None
    status = TaskStatus(state=TaskState.RUNNING, addresses=("10.129.1.9",))
    cluster.put(msgspec.structs.replace(found, status=status))
    (port,) = cluster.at(N1).ingress.ports
    assert port.local_only
    assert [(b.address, b.port, b.node_id) for b in port.backends] == [("10.129.1.9", 80, N1)]


def test_changing_one_of_1000_endpoints_rebuilds_only_that_one() -> None:
    services = [service(f"s{n:03}", "a") for n in range(200)]
    tasks = [
        placed(services[n % 200], f"t{n:04}", NodeID(f"n{n % 3 + 1}"), n) for n in range(1000)
    ]
    cluster = NodeAssignments(network("a", "10.64.0.0/16"), *services, *tasks)
    for replica in tasks:
        cluster.move(replica.id, TaskState.RUNNING)
    before = {name: cluster.at(name) for name in (N1, N2, N3)}
    cluster.move("t0500", TaskState.RUNNING, desired_state=TaskState.SHUTDOWN)
    part = shared_assignments(cluster.view)
    for name in (N1, N2, N3):
        assignments = cluster.at(name, part)
        sent = difference(before[name], assignments)
        assert sent is not None
        assert [endpoint.task_id for endpoint in sent.endpoints] == ["t0500"]
        assert (sent.services, sent.networks, sent.removed_endpoints) == ((), (), ())
        # Built once for all nodes, and only changed parts are rebuilt.
        found = cluster.parts.of(cluster.view, NetworkID("a"))
        assert found is not None
        assert assignments.endpoints is found.endpoints
        anew = [
            k for k, v in assignments.endpoints.items() if v is not before[name].endpoints[k]
        ]
        assert anew == ["a/t0500"]

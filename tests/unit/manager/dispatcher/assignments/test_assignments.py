"""The assignments of one node, and the difference to the next ones."""

from collections.abc import Container
from typing import override
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from manager.dispatcher.assignments.builder import (
    NOTHING_ASSIGNED,
    DecryptedSecrets,
    SharedAssignments,
    TaskAssignments,
    assignments_for,
    complete_difference,
    difference,
    mesh_prefix6,
    shared_assignments,
)
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.assignments.networks import assigned_network
from manager.ingress.traefik_service import proxy_spec
from manager.state.view import View
from shoal.model.assignment import (
    AssignedTask,
    Assignments,
    Backend,
    Difference,
    IngressPort,
    IngressSet,
    ManagerAddress,
    ManagerSet,
    MeshPart,
    Payload,
    Peer,
)
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import (
    Endpoint,
    ManagerInfo,
    NetworkPool,
    NodeDescription,
    StoredObject,
    Task,
)
from shoal.model.shoal_labels import LOCAL_ONLY
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import ContainerSpec, LogDriver
from shoal.model.states import NodeRole, NodeState
from shoal.model.states import TaskState as S
from tests.builders import (
    GIB,
    START,
    make_cluster,
    make_generic,
    make_network,
    make_node,
    make_resources,
    make_service,
    make_spec,
    make_task,
    tables,
)

N1 = NodeID("n1")
HOST = PortConfig(target_port=80, published_port=8080, publish_mode="host")
INGRESS = PortConfig(protocol="tcp", target_port=80, published_port=80, publish_mode="ingress")


def assignments(*objects: StoredObject, node: NodeID = N1) -> Assignments:
    view = tables(*objects)
    decrypted = DecryptedSecrets({ServiceID("s1"): "login"}, lambda secret: b"")
    return made(view, node, decrypted)


def made(
    view: View,
    node: NodeID,
    decrypted: DecryptedSecrets,
    drained: Container[TaskID] = (),
    parts: TaskAssignments | None = None,
) -> Assignments:
    return assignments_for(
        view,
        node,
        shared_assignments(view),
        NetworkAssignments(),
        decrypted,
        lambda task: task.id in drained,
        parts or TaskAssignments(),
    )


def test_unchanged_tasks_of_one_spec_share_a_lookup_of_their_login() -> None:
    service = make_service("s1", make_spec())
    view = tables(make_node("n1"), service, *(make_task(f"t{n}", service) for n in range(9)))
    source_login, parts = Mock(return_value="login"), TaskAssignments()
    decrypted = DecryptedSecrets({}, bytes, source_login)
    made(view, N1, decrypted, parts=parts)
    source_login.reset_mock()
    tasks = made(view, N1, decrypted, parts=parts).tasks
    assert [task.registry_auth for task in tasks.values()] == ["login"] * 9
    assert source_login.call_count == 1


def test_published_ports_route_to_serving_tasks() -> None:
    service = make_service("s1", make_spec(), endpoint=Endpoint(ports=(INGRESS, HOST)))
    tasks = [
        make_task("t1", service, addresses=("10.1.0.2", "10.2.0.2")),
        make_task("t2", service, slot=2, state=S.STARTING, addresses=("10.1.0.3",)),
        make_task("t3", service, slot=3, desired_state=S.SHUTDOWN, addresses=("10.1.0.4",)),
        make_task("t4", service, slot=4),
    ]
    other = make_service("s2", make_spec(name="other"))
    view = tables(make_node("n1"), other, service, *tasks)
    backend = Backend(address="10.1.0.2", port=80, node_id=N1)
    expected = IngressPort(protocol="tcp", published=80, backends=(backend,))
    assert shared_assignments(view).ingress == IngressSet(ports=(expected,))


def test_published_ports_do_not_route_to_down_node() -> None:
    service = make_service("s1", make_spec(), endpoint=Endpoint(ports=(INGRESS,)))
    tasks = [
        make_task("t1", service, node="n1", addresses=("10.1.0.2",)),
        make_task("t2", service, slot=2, node="n2", addresses=("10.2.0.2",)),
    ]
    lost = make_node("n2", state=NodeState.DOWN)
    (port,) = shared_assignments(tables(make_node("n1"), lost, service, *tasks)).ingress.ports
    assert [backend.node_id for backend in port.backends] == [N1]


@pytest.mark.parametrize(("local_only", "elsewhere"), [("false", ["n1", "n2"]), ("true", [])])
def test_node_gets_only_the_backends_that_it_uses(local_only: str, elsewhere: list) -> None:
    spec = make_spec(labels={LOCAL_ONLY: local_only})
    service = make_service("s1", spec, endpoint=Endpoint(ports=(INGRESS,)))
    view = tables(
        *map(make_node, ("n1", "n2", "n3")),
        service,
        make_task("t1", service, node="n1", addresses=("10.1.0.2",)),
        make_task("t2", service, slot=2, node="n2", addresses=("10.2.0.2",)),
        make_task("t3", service, slot=3, node="n3", desired_state=S.SHUTDOWN, addresses=("x",)),
    )
    for node, expected in (("n1", ["n1"]), ("n3", elsewhere)):
        (port,) = made(view, NodeID(node), DecryptedSecrets({}, bytes)).ingress.ports
        assert [backend.node_id for backend in port.backends] == expected


@pytest.mark.parametrize("is_traefik", [True, False])
def test_only_a_stopping_traefik_keeps_its_udp_flows(is_traefik: bool) -> None:
    ports = (PortConfig(protocol="udp", target_port=443, published_port=443), INGRESS)
    spec = proxy_spec(IngressSpec()) if is_traefik else make_spec()
    service = make_service("s1", spec, endpoint=Endpoint(ports=ports))
    stopped = {"desired_state": S.SHUTDOWN}
    view = tables(
        make_node("n1"),
        make_node("n2", state=NodeState.DOWN),
        service,
        make_task("new", service, addresses=("10.1.0.2",)),
        make_task("old", service, addresses=("10.1.0.3",), **stopped),
        make_task("ended", service, state=S.SHUTDOWN, addresses=("10.1.0.4",), **stopped),
        make_task("lost", service, node="n2", addresses=("10.2.0.2",), **stopped),
    )
    udp, tcp = made(view, N1, DecryptedSecrets({}, bytes)).ingress.ports
    assert [backend.address for backend in udp.backends] == ["10.1.0.2"]
    assert [backend.address for backend in udp.draining] == ["10.1.0.3"] * is_traefik
    assert not tcp.draining


def test_assignments_list_mesh_peers_and_managers() -> None:
    manager = make_node(
        "n1",
        role=NodeRole.MANAGER,
        manager=ManagerInfo(addr="10.9.0.1:2377"),
        data_path_addr="10.8.0.1",
        subnet="10.128.0.0/24",
    )
    worker = make_node("n2", subnet="10.128.1.0/24", addr="10.9.0.2")
    bare = [make_node("n3", subnet=""), make_node("n4", addr="")]
    leaving = make_node("n5", addr="", manager=ManagerInfo(addr="10.9.0.5:2377"))
    ingress = make_network("in", name="ingress", ingress=True)
    ingress = msgspec.structs.replace(ingress, pools=(NetworkPool(subnet="10.128.0.0/9"),))
    view: list[StoredObject] = [make_cluster(data_path_port=4000), manager, worker, leaving]
    view.append(ingress)
    view.extend(bare)
    part = shared_assignments(tables(*view))
    assert part.managers == ManagerSet(
        managers=(ManagerAddress(node_id=N1, address="10.9.0.1:2377", hostname="host-n1"),)
    )
    first = Peer(node_id=N1, address="10.8.0.1", subnet="10.128.0.0/24")
    second = Peer(node_id=NodeID("n2"), address="10.9.0.2", subnet="10.128.1.0/24")
    assert part.peers == (first, second)
    assert assignments(*view).mesh == MeshPart(
        subnet="10.128.0.0/24",
        port=4000,
        peers=(second,),
        prefix6=mesh_prefix6(make_cluster().id),
        ingress=assigned_network(ingress),
    )
    removed = msgspec.structs.replace(ingress, pending_delete=True)
    assert assignments(*view, removed).mesh.ingress is None
    assert (assignments(*view).role, assignments(*view, node=NodeID("n2")).role) == (
        "manager",
        "worker",
    )
    assert shared_assignments(tables()) == SharedAssignments()


def test_node_gets_its_tasks_with_templates_expanded() -> None:
    spec = make_spec(
        reserve=make_resources(1, GIB),
        ports=(HOST, INGRESS),
        labels={"tier": "front"},
        hostname="{{.Node.Hostname}}-{{.Task.Slot}}",
        env=("TIER={{.Service.Labels.tier}}",),
    )
    service = make_service("s1", spec)
    tasks = [
        make_task("t1", service, slot=3),
        make_task("t2", service, slot=4, state=S.PENDING),
        make_task("t3", service, slot=5, node="n2"),
        make_task("t4", service, slot=6, state=S.FAILED, desired_state=S.SHUTDOWN),
    ]
    found = assignments(make_node("n1"), *tasks)
    assert list(found.tasks) == ["t1", "t4"]
    task = found.tasks[TaskID("t1")]
    assert (task.name, task.slot, task.registry_auth) == ("web.3.t1", 3, "login")
    assert task.container.hostname == "host-n1-3"
    assert task.container.env == ("TIER=front",)
    assert task.ports == (HOST,)
    assert task.labels["com.docker.swarm.task.name"] == "web.3.t1"
    assert task.labels["com.docker.swarm.node.id"] == "n1"
    assert found.tasks[TaskID("t4")].desired_state is S.SHUTDOWN


def test_global_task_uses_node_id_as_slot() -> None:
    service = make_service("s1", make_spec(hostname="{{.Node.Hostname}}{{.Task.Slot}}"))
    task = make_task("t1", service, slot=0)
    found = assignments(make_node("n1", description=None), task).tasks[task.id]
    assert found.name == "web.n1.t1"
    assert found.container.hostname == "n1"
    assert found.ports == ()


def test_removed_node_gets_no_assignments() -> None:
    assert assignments(make_task()) == NOTHING_ASSIGNED


# -- differences -------------------------------------------------------------------------------


def assigned(identity: str, slot: int) -> AssignedTask:
    return AssignedTask(
        id=TaskID(identity),
        service_id=ServiceID("s1"),
        service_name="web",
        name=f"web.{slot}.{identity}",
        slot=slot,
    )


names = st.sampled_from(["a", "b", "c", "d"])
sets = st.builds(
    Assignments,
    tasks=st.dictionaries(names, st.integers(1, 3)).map(
        lambda found: {TaskID(name): assigned(name, slot) for name, slot in found.items()}
    ),
    secrets=st.dictionaries(names, st.binary(max_size=1)).map(
        lambda found: {name: Payload(id=name, data=data) for name, data in found.items()}
    ),
    configs=st.dictionaries(names, st.binary(max_size=1)).map(
        lambda found: {name: Payload(id=name, data=data) for name, data in found.items()}
    ),
    mesh=st.builds(MeshPart, subnet=st.sampled_from(["", "10.1.0.0/24"])),
    ingress=st.sampled_from(
        [IngressSet(), IngressSet(ports=(IngressPort(protocol="tcp", published=80),))]
    ),
    role=st.sampled_from(["worker", "manager"]),
)


def applied(old: Assignments, change: Difference) -> Assignments:
    """Return the assignments of an agent after it has applied a difference."""
    tasks = {k: v for k, v in old.tasks.items() if k not in change.removed_tasks}
    secrets = {k: v for k, v in old.secrets.items() if k not in change.removed_secrets}
    configs = {k: v for k, v in old.configs.items() if k not in change.removed_configs}
    return Assignments(
        tasks={**tasks, **{task.id: task for task in change.tasks}},
        secrets={**secrets, **{secret.id: secret for secret in change.secrets}},
        configs={**configs, **{config.id: config for config in change.configs}},
        mesh=change.mesh if change.mesh is not None else old.mesh,
        ingress=change.ingress if change.ingress is not None else old.ingress,
        managers=change.managers if change.managers is not None else old.managers,
        role=change.role if change.role is not None else old.role,
    )


@given(sets, sets)
def test_applying_diff_yields_the_new_assignments(old: Assignments, new: Assignments) -> None:
    change = difference(old, new)
    if change is None:
        assert old == new
    else:
        assert applied(old, change) == new
        assert old != new


@given(sets, sets)
def test_complete_diff_rebuilds_assignments_from_empty(
    old: Assignments, new: Assignments
) -> None:
    whole = complete_difference(new)
    assert applied(NOTHING_ASSIGNED, whole) == new
    assert None not in (whole.mesh, whole.ingress, whole.managers, whole.role)
    assert whole.removed_tasks == whole.removed_secrets == whole.removed_configs == ()
    bare = applied(Assignments(mesh=old.mesh, ingress=old.ingress, role=old.role), whole)
    assert bare == new


def test_task_assignment_is_rebuilt_only_when_it_changes() -> None:
    service = make_service("s1", make_spec())
    view = tables(make_node("n1"), service, *(make_task(f"t{n}", service) for n in range(3)))
    drained: set[TaskID] = set()
    parts = TaskAssignments()

    def tasks(logins: dict[ServiceID, str] | None = None) -> list[AssignedTask]:
        sealed = DecryptedSecrets(logins or {}, lambda secret: b"")
        found = made(view, N1, sealed, drained, parts)
        return [found.tasks[task_id] for task_id in sorted(found.tasks)]

    before = tasks()
    changed = view.task(TaskID("t1"))
    assert changed is not None
    view.put(replace(changed, updated_at=START))  # not part of the assignments
    assert all(a is b for a, b in zip(tasks(), before, strict=True))
    view.put(replace(changed, desired_state=S.SHUTDOWN))
    assert [a is b for a, b in zip(tasks(), before, strict=True)] == [True, False, True]
    assert tasks()[1].desired_state is S.SHUTDOWN
    drained.add(TaskID("t1"))
    assert tasks()[1].drained
    assert tasks({ServiceID("s1"): "login"})[0].registry_auth == "login"
    view.put(replace(make_node("n1", labels={"a": "b"}), description=NodeDescription()))
    assert tasks()[0] == before[0]
    view.drop("t0")
    assert len(tasks()) == 2
    assert TaskID("t0") not in parts._built


def test_manager_being_demoted_is_not_listed() -> None:
    """Agents accept connections from listed managers only: demotion acts at once."""
    stays, goes = (
        make_node(name, role=NodeRole.MANAGER, manager=ManagerInfo(addr=f"{name}:2377"))
        for name in ("n1", "n2")
    )
    goes = replace(goes, spec=replace(goes.spec, role=NodeRole.WORKER.value))
    part = shared_assignments(tables(stays, goes))
    assert [manager.node_id for manager in part.managers.managers] == [N1]


class _Poisoned(ContainerSpec, frozen=True):
    """A container spec that raises when it is read, as no validation would accept it."""

    @override
    def __getattribute__(self, name: str) -> object:
        if name == "env":
            raise ZeroDivisionError("seven by nothing")
        return super().__getattribute__(name)


def _poisoned(task: Task) -> Task:
    template = replace(task.service_spec.task_template, container_spec=_Poisoned(image="web"))
    return replace(task, service_spec=replace(task.service_spec, task_template=template))


def test_unbuildable_task_does_not_block_other_tasks() -> None:
    bad = _poisoned(make_task("t1", slot=1))
    view = tables(make_node("n1"), bad, make_task("t2", slot=2))
    parts = TaskAssignments()
    found = made(view, N1, DecryptedSecrets({}, lambda secret: b""), parts=parts)
    assert list(found.tasks) == ["t1", "t2"]
    (missing,) = found.tasks[TaskID("t1")].container.secrets
    assert found.secrets[missing.secret_id].error == (
        "internal error: the manager cannot build the task's assignment: "
        "ZeroDivisionError('seven by nothing')"
    )
    assert [failure.object_id for failure in parts.failures] == ["t1"]


def test_unbuildable_task_keeps_last_assignment_and_can_stop() -> None:
    good = make_task("t1")
    parts = TaskAssignments()
    decrypted = DecryptedSecrets({}, lambda secret: b"")
    before = made(tables(make_node("n1"), good), N1, decrypted, parts=parts)
    bad = replace(_poisoned(good), desired_state=S.SHUTDOWN)
    after = made(tables(make_node("n1"), bad), N1, decrypted, parts=parts)
    assignments = after.tasks[TaskID("t1")]
    assert assignments == replace(before.tasks[TaskID("t1")], desired_state=S.SHUTDOWN)


def test_task_gets_service_log_driver_or_cluster_default() -> None:
    default, own = LogDriver(name="none"), LogDriver(name="local")
    service = make_service("s1", make_spec())
    template = replace(service.spec.task_template, log_driver=own)
    for spec, driver in (
        (service.spec, default),
        (replace(service.spec, task_template=template), own),
    ):
        task = make_task("t1", replace(service, spec=spec), node="n1", log_driver=default)
        (assigned,) = assignments(make_node("n1"), service, task).tasks.values()
        assert assigned.log_driver == driver


def test_task_gets_its_generic_resources_as_environment() -> None:
    service = make_service("s1", make_spec())
    claims = make_generic("gpu", ("uuid-1",)) + make_generic("ssd", 2)
    task = make_task("t1", service, node="n1", generic_resources=claims)
    (assigned,) = assignments(make_node("n1"), service, task).tasks.values()
    assert assigned.container.env == ("DOCKER_RESOURCE_GPU=uuid-1", "DOCKER_RESOURCE_SSD=2")

"""Whether the cluster has converged: all desired tasks run, and no decider has work."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import zip_longest
from typing import Protocol

import msgspec
from msgspec.structs import replace

from manager.backup.cluster.status import backup_status
from manager.dispatcher.assignments.builder import (
    TaskAssignments,
    assignments_for,
    shared_assignments,
)
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.assignments.task_rules import TaskRules
from manager.dispatcher.assignments.volumes import assigned_volumes
from manager.ingress.delivery import IngressDelivery
from manager.orchestration.control_loop.table import TABLE
from manager.state.mesh.topology import Topologies
from manager.state.view import View
from shoal.model.assignment import AssignedVolumes, Assignments
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Object, Service, Task
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import NodeState, TaskState, UpdateState
from tests.doubles.seeded_ids import SeededIds
from tests.simulation.finished_updates import outdated_tasks
from tests.simulation.hosts import Host
from tests.simulation.jobs import unfinished
from tests.simulation.managers import Manager
from tests.simulation.truth import Truth
from tests.simulation.virtual_time import VirtualClock

_MOVING = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)


class Scene(Protocol):
    """The parts of a simulated cluster that are checked."""

    @property
    def truth(self) -> Truth: ...

    @property
    def hosts(self) -> Mapping[NodeID, Host]: ...

    @property
    def managers(self) -> Mapping[NodeID, Manager]: ...


def reasons_not_at_rest(scene: Scene) -> list[str]:
    """Return a message for each object that is still changing or is wrong."""
    return [
        *_services(scene.truth),
        *_nodes(scene),
        *_managers(scene),
        *_decisions(scene.truth),
        *_backups(scene.truth),
        *(f"{record.id} is left" for record in scene.truth.view.all_keyed(NodeShutdown)),
    ]


def _services(truth: Truth) -> Iterable[str]:
    for service in truth.view.services():
        status = service.update_status
        if status is not None and status.state in _MOVING:
            yield f"{service.spec.name} is {status.state.value}"
        lacks = unfinished(truth, service)
        if lacks:
            yield lacks
        yield from outdated_tasks(truth, service)
        yield from exceeded_limit(truth, service)
    for task in truth.view.tasks():
        said = _of_task(truth, task)
        if said:
            yield f"{truth.name(task)} {said}"


def exceeded_limit(truth: Truth, service: Service) -> Iterable[str]:
    """Return a message for each node with more replicas than any of their specs allows."""
    tasks = truth.view.tasks_of_service(service.id)
    running = [t for t in tasks if t.wanted and t.status.state is TaskState.RUNNING]
    limits = [t.spec.placement.max_replicas if t.spec.placement else 0 for t in running]
    counts = Counter(node for node, _ in {(task.node_id, task.slot) for task in running})
    for node, count in counts.items():
        if all(0 < limit < count for limit in limits):
            yield f"{node} runs {count} replicas of {service.spec.name}, beyond its limit"


def _of_task(truth: Truth, task: Task) -> str:
    state, status = task.status.state, task.status
    if task.service_id not in {service.id for service in truth.view.services()}:
        return "is left of a service that is gone"
    if task.ended:
        done = task.job_iteration is not None and state is TaskState.COMPLETE
        return "has ended and is wanted still" if task.wanted and not done else ""
    if not task.wanted:
        return f"is to stop and is {state.name}"
    if state is TaskState.RUNNING:
        return ""
    if state <= TaskState.PENDING:
        return "" if status.err else f"waits in {state.name} and does not say why"
    return f"is {state.name} ({status.message})"


def _nodes(scene: Scene) -> Iterable[str]:
    view = scene.truth.view
    part, networks = shared_assignments(view), NetworkAssignments()
    volumes = assigned_volumes(view)
    for name, host in scene.hosts.items():
        node = view.node(name)
        if node is None:
            yield from _left_behind(host)
            continue
        if node.state is not NodeState.READY or node.session is None:
            yield f"{name} is {node.state.value}, session {node.session}"
        serving = scene.managers.get(node.session.manager) if node.session else None
        if serving is None:
            yield f"{name} has its session at a manager that is none"
            continue
        if host.agent is None or not host.agent.worker.network_applied:
            yield f"{name} has another network than it was told"
        drained = serving.draining.drained
        expected = assignments_for(
            view, name, part, networks, serving.decrypted_secrets(), drained, TaskAssignments()
        )
        expected = TaskRules().added_to(view, expected)
        expected = IngressDelivery(view, serving.sealer).added_to(expected, name)
        expected = replace(expected, mesh_topology=Topologies(view).of(name))
        expected = replace(expected, volumes=volumes.get(name, AssignedVolumes()))
        if _in_effect(view, host.assignments) != _in_effect(view, expected):
            yield f"{name} was not told all"
        running = set(host.containers.running())
        wanted = {t.id for t in view.tasks_of_node(name) if t.status.state is TaskState.RUNNING}
        if running != wanted:
            yield f"{name} runs {sorted(running)} instead of {sorted(wanted)}"
        left = set(host.containers.containers) - {t.id for t in view.tasks_of_node(name)}
        if left:
            yield f"{name} keeps containers of no task: {sorted(left)}"
    yield from _addresses(scene)


def _in_effect(view: View, assignments: Assignments) -> Assignments:
    """Leave out whether an ended task had a route: that only decides how it is stopped."""
    ended = {task.id for task in map(view.task, assignments.tasks) if task and task.ended}
    tasks = {
        key: replace(task, routed=False) if key in ended else task
        for key, task in assignments.tasks.items()
    }
    return replace(assignments, tasks=tasks)


def _left_behind(host: Host) -> Iterable[str]:
    """Return messages about cluster state left on a removed host."""
    if host.containers.containers:
        yield f"{host.node} was removed and has containers"
    if not host.host_network.is_empty:
        yield f"{host.node} was removed and has a part in the network"


def _addresses(scene: Scene) -> Iterable[str]:
    held: dict[str, NodeID] = {}
    for name, host in scene.hosts.items():
        for container in host.containers.containers.values():
            if container.runs and held.setdefault(container.address, name) != name:
                yield f"{container.address} is on {name} and on {held[container.address]}"


def _managers(scene: Scene) -> Iterable[str]:
    truth = scene.truth
    if truth.leader not in scene.managers:
        yield f"the leader is {truth.leader or 'nobody'}"
    for name, manager in scene.managers.items():
        other = next(_differences(manager.memory, truth.view), None)
        if other is not None:
            yield f"manager {name} remembers something else: {other}"


def _differences(mine: View, true: View) -> Iterator[str]:
    pairs: tuple[tuple[Iterable[Object], Iterable[Object]], ...] = (
        (mine.tasks(), true.tasks()),
        (mine.services(), true.services()),
        (_nodes_of(mine), _nodes_of(true)),
        (mine.networks(), true.networks()),
        (mine.secrets(), true.secrets()),
        (mine.configs(), true.configs()),
    )
    for remembered, there in pairs:
        for item, other in zip_longest(remembered, there):
            if item != other:
                yield f"{item} and not {other}"


def _nodes_of(view: View) -> Iterator[Node]:
    """Return the nodes without the field that depends on the cache's age."""
    return (msgspec.structs.replace(node, spec_since=0) for node in view.nodes())


def _backups(truth: Truth) -> Iterable[str]:
    if backup_status(truth.view, VirtualClock().now()).is_due:
        yield "a backup is due and was not taken"


def _decisions(truth: Truth) -> Iterable[str]:
    """Check that no decider would change anything, for any key."""
    now, ids = VirtualClock().now(), SeededIds(0)
    for row in TABLE:
        for key in row.all_keys(truth.view):
            for group in row.decide(truth.view, key, now, ids).groups:
                service = truth.view.service(ServiceID(key))
                name = service.spec.name if service is not None else key
                yield f"{row.name} would act on {name}: {group.reason}"

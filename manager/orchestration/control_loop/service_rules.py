"""Wake rules for the deciders of nodes, services and tasks."""

from collections.abc import Iterable

from manager.orchestration.control_loop import (
    sidecar_rules,
)
from manager.orchestration.control_loop.wake_rules import ALL, on_change_of
from manager.orchestration.tasks.stop_order import is_being_emptied
from manager.state.app_policies.unattended_tasks import is_unattended
from manager.state.app_policies.waiting_replicas import is_absent
from manager.state.serving import is_unhealthy
from manager.state.view import View
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.port_addresses import PortAddresses
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Event
from shoal.model.defaults import is_global, is_job, is_periodic, mounts_in
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import (
    Cluster,
    Node,
    Service,
    Task,
)
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
)


def all_nodes(view: View) -> Iterable[str]:
    return [node.id for node in view.nodes()]


def all_services(view: View) -> Iterable[str]:
    return [service.id for service in view.services()]


@on_change_of(Node)
def any_node_change(event: Event, view: View) -> Iterable[str]:
    del view
    return (event.object.id,)


@on_change_of(Service)
def changed_service(event: Event, view: View) -> Iterable[str]:
    del view
    return (event.object.id,)


def node_changed(event: Event) -> bool:
    """Whether a node was added, removed, or changed in a way that affects placement."""
    before, after = event.before, event.after
    if not isinstance(before, Node) or not isinstance(after, Node):
        return isinstance(event.object, Node)
    return (
        before.state is not after.state
        or (before.lost_since is None) is not (after.lost_since is None)
        or is_unattended(before) is not is_unattended(after)
        or before.spec != after.spec
        or before.role is not after.role
        or before.description != after.description
        or before.subnet != after.subnet
        or before.addr != after.addr
    )


def task_changed(event: Event) -> bool:
    """Whether a task was added, removed, stopped or marked to move, runs, ails or has ended."""
    before, after = event.before, event.after
    if not isinstance(before, Task) or not isinstance(after, Task):
        return isinstance(event.object, Task)
    runs = TaskState.RUNNING
    return (
        before.desired_state is not after.desired_state
        or before.ended is not after.ended
        or (before.status.state is runs) is not (after.status.state is runs)
        or is_unhealthy(before) is not is_unhealthy(after)
        or before.spec_version != after.spec_version
        or before.moves != after.moves
    )


@on_change_of(Service, Task)
def service_or_tasks(event: Event, view: View) -> Iterable[str]:
    """Wake the changed service or task's service, and any sharing its namespaces."""
    linked = sidecar_rules.affected_services(event, view)
    if isinstance(event.object, Task):
        return (*service_of(event.object), *linked) if task_changed(event) else linked
    return (event.object.id, *linked)


@on_change_of(PendingTakeOver)
def _take_over(event: Event, view: View) -> Iterable[str]:
    """Wake all services when the cluster takes over."""
    del event
    return all_services(view)


@on_change_of(AppRestore, VolumeHold, Service)
def _restore(event: Event, view: View) -> Iterable[str]:
    """Wake the cron jobs when a restore may have ended, or no longer concerns their app."""
    if isinstance(event.object, Service) and not view.all_keyed(VolumeHold):
        return ()
    return [service.id for service in view.services() if is_periodic(service.spec)]


@on_change_of(Service, Task)
def service_or_task_status(event: Event, view: View) -> Iterable[str]:
    """Wake the changed service, or the service of a task that its agent prepares or retries."""
    del view
    if not isinstance(task := event.object, Task):
        return (event.object.id,)
    status = task.status
    is_retrying = parse_cause(status.message).kind is Why.WILL_RETRY
    may_stall = status.state is TaskState.PREPARING or is_retrying
    return service_of(task) if may_stall else ()


def service_of(task: Task) -> Iterable[str]:
    """Return the task's service; a standalone container has none."""
    return (task.service_id,) if task.service_id else ()


@on_change_of(Node)
def _services_on_node(event: Event, view: View) -> Iterable[str]:
    tasks = view.tasks_of_node(NodeID(event.object.id)) if node_changed(event) else ()
    return dict.fromkeys(task.service_id for task in tasks)


@on_change_of(AppVersion, ServiceUptime, SpecJournal, ReplicatedVolume)
def _unattended_services(event: Event, view: View) -> Iterable[str]:
    """Wake the services on unattended nodes, which may turn out to be servers."""
    del event
    nodes = filter(is_unattended, view.nodes())
    tasks = (task for node in nodes for task in view.tasks_of_node(node.id))
    return dict.fromkeys(service for task in tasks for service in service_of(task))


@on_change_of(ServiceUptime)
def _checked_clients(event: Event, view: View) -> Iterable[str]:
    """Wake a service whose old task may have been waiting for the check of its clients."""
    del view
    before, after = event.before, event.after
    if not isinstance(before, ServiceUptime) or not isinstance(after, ServiceUptime):
        return ()
    is_new = (
        before.leaving_task != after.leaving_task or before.has_clients != after.has_clients
    )
    return (after.service_id,) if is_new else ()


tasks_or_their_node = (
    service_or_tasks | _services_on_node | _unattended_services | _checked_clients
)
"""Wakes a service when it, one of its tasks or one of their nodes changes."""


@on_change_of(Service, Task)
def _held_neighbours(event: Event, view: View) -> Iterable[str]:
    """Wake the services that may wait for another's mounts."""
    changed = event.object
    if isinstance(changed, Task):
        nodes = [changed.node_id] if _may_write(changed) and task_changed(event) else []
    else:
        writers = view.tasks_of_service(ServiceID(changed.id))
        nodes = list(dict.fromkeys(task.node_id for task in writers if _may_write(task)))
    return [
        task.service_id
        for node in nodes
        if node
        for task in view.tasks_of_node(node)
        if task.desired_state is TaskState.READY
    ]


def _may_write(task: Task) -> bool:
    """Whether the task has mounts. A removed one may have anonymous volumes."""
    return bool(mounts_in(task.service_spec)) or task.desired_state is TaskState.REMOVE


@on_change_of(Task)
def _held_task(event: Event, view: View) -> Iterable[str]:
    """Wake a service for each status of a held task, which may await its node or its images."""
    del view
    task = event.object
    if isinstance(task, Task) and task.desired_state is TaskState.READY:
        return service_of(task)
    return ()


@on_change_of(Task)
def _freed_room(event: Event, view: View) -> Iterable[str]:
    """Wake the updates that may be excused, now that an absent node has more room."""
    task = event.object
    node = view.node(task.node_id) if isinstance(task, Task) and task.node_id else None
    if node is None or not (frees_room(event.before, event.after) and is_absent(view, node)):
        return ()
    return dict.fromkeys(task.service_id for task in view.pending_tasks() if task.status.err)


def frees_room(before: object, after: object) -> bool:
    """Whether a task on a node stops or goes."""
    if not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED:
        return False
    if not isinstance(after, Task):
        return not before.ended
    return (before.wanted, before.ended) != (after.wanted, after.ended)


@on_change_of(Node, NodeShutdown)
def _services_for_any_node(event: Event, view: View) -> Iterable[str]:
    """Wake the services that may need any changed node."""
    if isinstance(event.object, NodeShutdown):
        return all_services(view) if event.before is None or event.after is None else ()
    services = view.services() if node_changed(event) else ()
    return [s.id for s in services if is_global(s.spec) or is_job(s.spec) or s.update]


tasks_or_any_node = tasks_or_their_node | _services_for_any_node


@on_change_of(Task)
def _refused_task(event: Event, view: View) -> Iterable[str]:
    """Wake a service whose task has found no node for a new reason, or has found one."""
    del view
    before, after = event.before, event.after
    if not isinstance(before, Task) or not isinstance(after, Task):
        return ()
    is_pending = TaskState.PENDING in (before.status.state, after.status.state)
    return service_of(after) if is_pending and before.status.err != after.status.err else ()


def emptied_nodes(event: Event, view: View) -> list[Node]:
    """Return the drained or shutting-down nodes on which a task may now stop in its order."""
    match event.before, event.object:
        case Task() as old, Task() as new if (
            not task_changed(event) and old.status.err == new.status.err
        ):
            return []
        case _, Task() as task:
            replaced = view.task(task.replaces) if task.replaces is not None else None
            ids = {own.node_id for own in (task, replaced) if own and own.node_id}
            nodes: Iterable[Node] = filter(None, map(view.node, sorted(ids)))
        case _, AppVersion() | NodeShutdown():
            nodes = view.nodes()
        case _:
            return []
    return [node for node in nodes if is_being_emptied(view, node)]


@on_change_of(Task, AppVersion, NodeShutdown)
def _dependencies(event: Event, view: View) -> Iterable[str]:
    """Wake the services that may wait for their dependents to leave a node."""
    changed = event.object
    app = app_of(changed.service_spec.labels) if isinstance(changed, Task) else None
    return dict.fromkeys(
        service
        for node in (emptied_nodes(event, view) if app != "" else ())
        for task in view.tasks_of_node(node.id)
        if task.wanted and app in (None, app_of(task.service_spec.labels))
        for service in service_of(task)
    )


replicas = tasks_or_their_node | _refused_task | _dependencies
"""A replica that finds no node ends its turn."""
tasks_of_each_node = tasks_or_any_node | _dependencies
held_tasks = replicas | _held_neighbours | _held_task
timetable = replicas | _take_over | _restore
updated_service = tasks_or_any_node | _refused_task | _freed_room


@on_change_of(Node)
def changed_node(event: Event, view: View) -> Iterable[str]:
    del view
    return (event.object.id,) if node_changed(event) else ()


@on_change_of(
    Node,
    Task,
    Service,
    NodeVolumes,
    VolumeClaim,
    VolumeHold,
    AppRestore,
    UnfinishedRestore,
    OutdatedCopy,
    AnonymousVolumes,
    AppPlacement,
    PortAddresses,
    ReplicatedVolume,
    DiscardedCopy,
    NodeReplication,
    NodeShutdown,
    Cluster,
)
def scheduler(event: Event, view: View) -> Iterable[str]:
    """Wake the scheduler if tasks are pending and the change may let it place them."""
    if isinstance(event.object, Node):
        relevant = node_changed(event)
    elif isinstance(event.object, Task):
        after = event.after
        pending = isinstance(after, Task) and after.status.state <= TaskState.PENDING
        relevant = (
            pending or task_changed(event) or bool(sidecar_rules.affected_services(event, view))
        )
    else:
        relevant = True
    return (ALL,) if relevant and view.has_pending_tasks else ()

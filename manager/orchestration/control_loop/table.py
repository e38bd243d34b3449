"""The control loop's table: which store events trigger which decider, for which keys.

Functions with the arguments (event, view) return the keys that an event wakes; those with only
(view) return all keys of a row.

The order of the rows matters, because a row sees what earlier rows decided in the same pass:
first node states, then which tasks should exist, when they start, their addresses and nodes,
and finally cleanup.
"""

from collections.abc import Iterable

from manager.orchestration.allocator import (
    attachments,
    networks,
    node_subnets,
    ports,
    task_addresses,
    virtual_ips,
)
from manager.orchestration.control_loop import (
    lifecycle_rules,
    replication_rules,
    sidecar_rules,
    volume_rules,
)
from manager.orchestration.control_loop.failing_keys import (
    NEW_TASKS_ERROR,
    NODE_MESSAGE,
    TASK_ERROR,
    UPDATE_MESSAGE,
)
from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.orchestration.orchestrator import (
    canary_ends,
    constraint_enforcer,
    cron_jobs,
    global_mode,
    job_modes,
    node_health,
    one_off_tasks,
    replicated_mode,
    restart,
    rolling_update,
    scale_records,
    service_removal,
    sidecar_pairs,
    stopped_services,
    task_reaper,
)
from manager.orchestration.replication import creation, restored, roles, upkeep, user_requests
from manager.orchestration.scheduler import (
    anonymous_volumes,
    app_placements,
    host_mounts,
    outdated_copies,
    rebalance,
    schedule,
    volume_claims,
    volume_holds,
)
from manager.view import View
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.compose_files import ComposeFiles
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.records import AppEdits, AppOrigin
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Event
from shoal.model.ids import NetworkID
from shoal.model.objects import (
    Cluster,
    Config,
    Network,
    Node,
    Secret,
    Service,
    ServiceVersion,
    StoredObject,
    Task,
)
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.states import TaskState
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
)

ALL = ""
"""The only key of rows that decide on everything at once."""


def _single_key(view: View) -> Iterable[str]:
    del view
    return (ALL,)


def _nodes(view: View) -> Iterable[str]:
    return [node.id for node in view.nodes()]


def _services(view: View) -> Iterable[str]:
    return [service.id for service in view.services()]


def _services_of_tasks(view: View) -> Iterable[str]:
    """All services, including deleted ones that still have tasks."""
    found: dict[str, None] = dict.fromkeys(service.id for service in view.services())
    found.update(dict.fromkeys(t.service_id for t in view.tasks() if t.service_id))
    return found


def _services_with_remains(view: View) -> Iterable[str]:
    """All services, including deleted ones that still have tasks or stored specs."""
    return (
        *_services_of_tasks(view),
        *(version.service_id for version in view.service_versions()),
    )


def _nodes_of_tasks(view: View) -> Iterable[str]:
    """All nodes, including removed ones that still have tasks."""
    found: dict[str, None] = dict.fromkeys(node.id for node in view.nodes())
    found.update((task.node_id, None) for task in view.tasks() if task.node_id is not None)
    return found


@on_change_of(Node)
def _node(event: Event, view: View) -> Iterable[str]:
    del view
    return (event.object.id,)


@on_change_of(Service)
def _service(event: Event, view: View) -> Iterable[str]:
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
        or before.spec != after.spec
        or before.role is not after.role
        or before.description != after.description
        or before.subnet != after.subnet
        or before.addr != after.addr
    )


def task_changed(event: Event) -> bool:
    """Whether a task was added, removed, stopped, marked to move, started running or ended."""
    before, after = event.before, event.after
    if not isinstance(before, Task) or not isinstance(after, Task):
        return isinstance(event.object, Task)
    runs = TaskState.RUNNING
    return (
        before.desired_state is not after.desired_state
        or before.ended is not after.ended
        or (before.status.state is runs) is not (after.status.state is runs)
        or before.spec_version != after.spec_version
        or before.moves != after.moves
    )


@on_change_of(Service, Task)
def _service_or_tasks(event: Event, view: View) -> Iterable[str]:
    """Wake the changed service or task's service, and any sharing its namespaces."""
    linked = sidecar_rules.affected_services(event, view)
    if isinstance(event.object, Task):
        return (*_service_of(event.object), *linked) if task_changed(event) else linked
    return (event.object.id, *linked)


def _service_of(task: Task) -> Iterable[str]:
    """Return the task's service; a standalone container has none."""
    return (task.service_id,) if task.service_id else ()


@on_change_of(Service, Task, Node)
def _tasks_or_their_node(event: Event, view: View) -> Iterable[str]:
    """Wake a service when it, one of its tasks or one of their nodes changes."""
    if isinstance(event.object, Node):
        if not node_changed(event):
            return ()
        return dict.fromkeys(t.service_id for t in view.tasks_of_node(event.object.id))
    return _service_or_tasks(event, view)


@on_change_of(Service, Task, Node)
def _tasks_or_any_node(event: Event, view: View) -> Iterable[str]:
    """Wake a service when it or a task changes, and all services on node changes."""
    if isinstance(event.object, Node):
        return _services(view) if node_changed(event) else ()
    return _service_or_tasks(event, view)


@on_change_of(Node)
def _changed_node(event: Event, view: View) -> Iterable[str]:
    del view
    return (event.object.id,) if node_changed(event) else ()


@on_change_of(Service)
def _ports(event: Event, view: View) -> Iterable[str]:
    """Wake the service and, if it releases ports, all services waiting for one."""
    before, after = event.before, event.after
    released = isinstance(before, Service) and (
        not isinstance(after, Service) or before.endpoint.ports != after.endpoint.ports
    )
    waiting = [s.id for s in view.services() if not ports.allocated(s)] if released else []
    return (event.object.id, *waiting)


@on_change_of(Service, Task, Network, AddressPlan, Node)
def _new_tasks(event: Event, view: View) -> Iterable[str]:
    """Wake a new task's service, and services waiting for a released address or port."""
    if isinstance(event.object, Node):  # tasks on a node that is down release fixed addresses
        networks = view.networks() if node_changed(event) else ()
        return [key for network in networks for key in view.network_use(network.id).waiting]
    found = dict.fromkeys(_ports(event, view))
    after = event.after
    if isinstance(after, Task) and after.status.state is TaskState.NEW:
        found.update(dict.fromkeys(_service_of(after)))
    for network in _networks_with_freed_addresses(event):
        found.update(dict.fromkeys(view.network_use(network).waiting))
    return found


@on_change_of(Service, Task, Network)
def _attachments(event: Event, view: View) -> Iterable[str]:
    """Wake a newly attached container, and those waiting for a released address."""
    found: dict[str, None] = {}
    if isinstance(event.object, Task) and event.object.attached is not None:
        found[event.object.id] = None
    freed = set(_networks_with_freed_addresses(event))
    if freed:
        for task in view.attached_tasks():
            if task.attached is not None and task.attached.network_id in freed:
                found[task.id] = None
    return found


def _attached_task_ids(view: View) -> Iterable[str]:
    return [task.id for task in view.attached_tasks()]


def _networks_with_freed_addresses(event: Event) -> Iterable[NetworkID]:
    """Return the networks that changed or on which an address was released."""
    if isinstance(event.object, Network):
        return (event.object.id,)
    if event.before is None:
        return ()
    if isinstance(event.before, AddressPlan):
        return sorted(map(NetworkID, event.before.reserved))
    return sorted(
        _networks_with_addresses(event.before) - _networks_with_addresses(event.after)
    )


def _networks_with_addresses(obj: StoredObject | None) -> set[NetworkID]:
    match obj:
        case Task() if not obj.ended:
            return {attachment.network_id for attachment in obj.networks}
        case Service():
            return {ip.network_id for ip in obj.endpoint.virtual_ips}
        case _:
            return set()


@on_change_of(Service, Task, Network, AddressPlan)
def _virtual_ips(event: Event, view: View) -> Iterable[str]:
    """Wake a changed service, and services whose virtual IP can be assigned or freed."""
    found: dict[str, None] = {}
    if isinstance(event.object, Service):
        found[event.object.id] = None
    if isinstance(event.object, AddressPlan):
        app = event.object.id.partition("/")[2]
        found.update(dict.fromkeys(service.id for service in view.services_of_app(app)))
    for network in _networks_with_freed_addresses(event):
        if isinstance(event.object, Task):
            found.update(dict.fromkeys(_service_of(event.object)))
        for service in view.services_on_network(network):
            if virtual_ips.lacks_virtual_ip(view, service):
                found[service.id] = None
    if isinstance(event.object, Network) and event.object.spec.ingress:
        found.update(dict.fromkeys(_services(view)))
    return found


def _network_ids(view: View) -> Iterable[str]:
    return [network.id for network in view.networks()]


@on_change_of(Network)
def _networks(event: Event, view: View) -> Iterable[str]:
    """Wake a changed network; after a deletion, wake networks awaiting a subnet."""
    if event.after is not None:
        return (event.object.id,)
    return [network.id for network in view.networks() if not network.allocated]


@on_change_of(Service, Task, Network)
def _removed_networks(event: Event, view: View) -> Iterable[str]:
    """Wake networks pending deletion when they change or a task leaves them."""
    found = []
    for identity in _networks_with_freed_addresses(event):
        network = view.network(identity)
        if network is not None and network.pending_delete:
            found.append(identity)
    return found


@on_change_of(Cluster, Network, Node)
def _subnets(event: Event, view: View) -> Iterable[str]:
    del view
    match event.object:
        case Cluster():
            return (ALL,)
        case Network():
            return (ALL,) if event.object.spec.ingress else ()
        case Node():
            return (ALL,) if node_changed(event) else ()
        case _:
            return ()


@on_change_of(
    Node,
    Task,
    Service,
    NodeVolumes,
    VolumeClaim,
    VolumeHold,
    OutdatedCopy,
    AnonymousVolumes,
    AppPlacement,
    ReplicatedVolume,
    DiscardedCopy,
    NodeReplication,
    Cluster,
)
def _scheduler(event: Event, view: View) -> Iterable[str]:
    """Wake the scheduler if tasks are pending and the change may let it place them."""
    if isinstance(event.object, Node):
        relevant = node_changed(event)
    elif isinstance(event.object, Task):
        after = event.after
        pending = isinstance(after, Task) and after.status.state is TaskState.PENDING
        is_linked = bool(sidecar_rules.affected_services(event, view))
        relevant = pending or is_linked or task_changed(event)
    else:
        relevant = True
    return (ALL,) if relevant and view.has_pending_tasks else ()


@on_change_of(Service, Task, Node)
def _volume_users(event: Event, view: View) -> Iterable[str]:
    """Wake a service when it or a task with mounts changes.

    A node change wakes the services that may abandon volumes.
    """
    match event.object:
        case Task() as task:
            container = task.spec.container_spec
            return _service_of(task) if container is not None and container.mounts else ()
        case Node() if node_changed(event):
            return [
                service.id
                for service in view.services()
                if ABANDON_VOLUMES in service.spec.labels
            ]
        case _:
            return _service(event, view)


def _hold_names(view: View) -> Iterable[str]:
    return [hold.name for hold in view.all_keyed(VolumeHold)]


@on_change_of(VolumeHold, Task)
def _holds(event: Event, view: View) -> Iterable[str]:
    return (
        _hold_names(view) if isinstance(event.object, VolumeHold) or task_changed(event) else ()
    )


def _names_with_claims(view: View) -> Iterable[str]:
    return dict.fromkeys(claim.service for claim in view.all_keyed(VolumeClaim))


@on_change_of(Service, Node, NodeVolumes, VolumeClaim)
def _unused_claims(event: Event, view: View) -> Iterable[str]:
    """Wake a removed service's claims; all claims if a node or its volumes changed."""
    match event.object, event.after:
        case Service() as service, None:
            return (service.spec.name,)
        case _, VolumeClaim() as claim:
            return (claim.service,)
        case (Node(), None) | (NodeVolumes(), _):
            return _names_with_claims(view)
        case _:
            return ()


@on_change_of(Cluster, Node, ServiceVersion, Service, Task)
def _reaper(event: Event, view: View) -> Iterable[str]:
    """Wake a service whose tasks may have ended, or whose tasks' node was removed."""
    match event.object:
        case Cluster():
            return _services(view)
        case Node() if event.after is None:
            return dict.fromkeys(t.service_id for t in view.tasks_of_node(event.object.id))
        case ServiceVersion():
            return (event.object.service_id,)
        case _:
            return _service_or_tasks(event, view)


def _payload_ids(view: View) -> Iterable[str]:
    """All secrets and configs that were replaced by a new version."""
    secrets = [secret.id for secret in view.secrets() if secret.replaced]
    return [*secrets, *(config.id for config in view.configs() if config.replaced)]


@on_change_of(Service, AppVersion, Secret, Config)
def _payloads(event: Event, view: View) -> Iterable[str]:
    """Wake all replaced secrets and configs when one may have become unused."""
    before, after = event.before, event.after
    if isinstance(event.object, Service):
        released = isinstance(before, Service) and not (
            isinstance(after, Service) and after.spec_version == before.spec_version
        )
        return _payload_ids(view) if released else ()
    return _payload_ids(view)


def _apps(view: View) -> Iterable[str]:
    records = (
        *view.all_keyed(AppOrigin),
        *view.all_keyed(AppEdits),
        *view.all_keyed(AddressPlan),
    )
    apps = [version.app for version in view.all_keyed(AppVersion)]
    return dict.fromkeys((*apps, *(record.id.partition("/")[2] for record in records)))


@on_change_of(Service, AppVersion)
def _app(event: Event, view: View) -> Iterable[str]:
    """Wake an app whose version changed, or that may have lost a service."""
    del view
    if isinstance(event.before, Service) and (app := app_of(event.before.spec.labels)):
        return (app,)
    return (event.object.app,) if isinstance(event.object, AppVersion) else ()


def _file_owners(view: View) -> Iterable[str]:
    return [files.id.partition("/")[2] for files in view.all_keyed(ComposeFiles)]


@on_change_of(Service, AppVersion, ComposeFiles)
def _file_owner(event: Event, view: View) -> Iterable[str]:
    """Recheck all stored Compose files when a service or app version is deleted."""
    is_gone = event.after is None and isinstance(event.before, Service | AppVersion)
    return _file_owners(view) if is_gone or isinstance(event.after, ComposeFiles) else ()


TABLE: tuple[Row, ...] = (
    Row("node health", _node, _nodes, node_health.decide, NODE_MESSAGE),
    Row("enforcer", _changed_node, _nodes, constraint_enforcer.decide, NODE_MESSAGE),
    Row(
        "anonymous volumes",
        volume_rules.anonymous_volumes,
        volume_rules.anonymous_volume_owners,
        anonymous_volumes.decide,
        UPDATE_MESSAGE,
    ),
    Row("volume holds", _holds, _hold_names, volume_holds.decide),
    Row("restored volumes", replication_rules.volumes, _single_key, restored.decide),
    Row("volume requests", replication_rules.volumes, _single_key, user_requests.decide),
    Row("volume roles", replication_rules.volumes, _single_key, roles.decide),
    Row("volume upkeep", replication_rules.volumes, _single_key, upkeep.decide),
    Row("orphans", _node, _nodes_of_tasks, task_reaper.orphan_tasks, NODE_MESSAGE),
    Row("removal", _service, _services_of_tasks, service_removal.decide, UPDATE_MESSAGE),
    Row(
        "stopped",
        lifecycle_rules.stopped_service,
        lifecycle_rules.stopped_services,
        stopped_services.decide,
    ),
    Row("one-off tasks", lifecycle_rules.run, lifecycle_rules.runs, one_off_tasks.decide),
    Row(
        "scale records",
        lifecycle_rules.scaled_service,
        lifecycle_rules.scaled_services,
        scale_records.decide,
    ),
    Row("canaries", lifecycle_rules.canary, lifecycle_rules.canaries, canary_ends.decide),
    Row("replicated", _tasks_or_their_node, _services, replicated_mode.decide, UPDATE_MESSAGE),
    Row("global", _tasks_or_any_node, _services, global_mode.decide, UPDATE_MESSAGE),
    Row("jobs", _tasks_or_any_node, _services, job_modes.decide, UPDATE_MESSAGE),
    Row("timetable", _service_or_tasks, _services, cron_jobs.decide, UPDATE_MESSAGE),
    Row("update", _tasks_or_any_node, _services, rolling_update.decide, UPDATE_MESSAGE),
    Row("start", _tasks_or_their_node, _services, restart.decide, UPDATE_MESSAGE),
    Row("networks", _networks, _network_ids, networks.decide),
    Row("ports", _ports, _services, ports.decide, NEW_TASKS_ERROR),
    Row("virtual IPs", _virtual_ips, _services, virtual_ips.decide, NEW_TASKS_ERROR),
    Row("allocate", _new_tasks, _services, task_addresses.decide, NEW_TASKS_ERROR),
    Row("attachments", _attachments, _attached_task_ids, attachments.decide, TASK_ERROR),
    Row("subnets", _subnets, _single_key, node_subnets.decide),
    Row("volume claims", _volume_users, _services, volume_claims.decide, UPDATE_MESSAGE),
    Row(
        "unused volume claims", _unused_claims, _names_with_claims, volume_claims.delete_unused
    ),
    Row("outdated copies", volume_rules.outdated_copies, _single_key, outdated_copies.decide),
    Row("host mounts", volume_rules.host_mounts, _single_key, host_mounts.decide),
    Row(
        "app nodes",
        volume_rules.app_placements,
        volume_rules.placed_apps,
        app_placements.decide,
    ),
    Row("new volumes", replication_rules.new_volumes, _single_key, creation.decide),
    Row("schedule", _scheduler, _single_key, schedule.decide),
    Row("rebalance", _tasks_or_any_node, _services, rebalance.decide, UPDATE_MESSAGE),
    Row("reaper", _reaper, _services_with_remains, task_reaper.decide, UPDATE_MESSAGE),
    Row(
        "sidecar records",
        sidecar_rules.deleted_task,
        sidecar_rules.tasks_with_records,
        sidecar_pairs.decide,
    ),
    Row("removed apps", _app, _apps, task_reaper.removed_app),
    Row("compose files", _file_owner, _file_owners, task_reaper.unowned_files),
    Row("replaced payloads", _payloads, _payload_ids, task_reaper.replaced_secret_or_config),
    Row("removed networks", _removed_networks, _network_ids, networks.delete_removed),
)
"""All deciders of the leader, in the order in which a pass runs them."""

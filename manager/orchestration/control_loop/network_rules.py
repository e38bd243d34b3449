"""Wake rules for the allocators of networks, subnets, IP addresses and ports."""

from collections.abc import Iterable

from manager.orchestration.allocator import (
    node_subnets,
    ports,
    virtual_ips,
)
from manager.orchestration.control_loop import (
    service_rules,
)
from manager.orchestration.control_loop.service_rules import node_changed
from manager.orchestration.control_loop.wake_rules import ALL, on_change_of
from manager.state.name_owners import with_changed_owners
from manager.state.view import View
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.changes import Event
from shoal.model.ids import NetworkID
from shoal.model.objects import (
    Cluster,
    Network,
    Node,
    Service,
    StoredObject,
    Task,
)
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState


@on_change_of(Service)
def service_ports(event: Event, view: View) -> Iterable[str]:
    """Wake the service and, if it releases ports, all services waiting for one."""
    before, after = event.before, event.after
    held = before.endpoint.ports if isinstance(before, Service) else ()
    released = held and not (isinstance(after, Service) and after.endpoint.ports == held)
    waiting = [s.id for s in view.services() if not ports.allocated(s)] if released else []
    return (event.object.id, *waiting)


@on_change_of(Service, Task, Network, AddressPlan, Node)
def new_tasks(event: Event, view: View) -> Iterable[str]:
    """Wake a new task's service, and services waiting for a released address or port."""
    if isinstance(event.object, Node):  # tasks on a node that is down release fixed addresses
        networks = view.networks() if node_changed(event) else ()
        return [key for network in networks for key in view.network_use(network.id).waiting]
    found = dict.fromkeys(service_ports(event, view))
    after = event.after
    if isinstance(after, Task) and after.status.state is TaskState.NEW:
        found.update(dict.fromkeys(service_rules.service_of(after)))
    for network in _networks_with_freed_addresses(event):
        found.update(dict.fromkeys(view.network_use(network).waiting))
    return found


@on_change_of(Service, Task, Network)
def attached_containers(event: Event, view: View) -> Iterable[str]:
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


def attached_task_ids(view: View) -> Iterable[str]:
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
def service_virtual_ips(event: Event, view: View) -> Iterable[str]:
    """Wake a changed service, and services whose virtual IP can be assigned or freed."""
    found: dict[str, None] = {}
    if isinstance(event.object, Service):
        found[event.object.id] = None
    if isinstance(event.object, AddressPlan):
        app = event.object.id.partition("/")[2]
        found.update(dict.fromkeys(service.id for service in view.services_of_app(app)))
    for network in _networks_with_freed_addresses(event):
        if isinstance(event.object, Task):
            found.update(dict.fromkeys(service_rules.service_of(event.object)))
        for service in view.services_on_network(network):
            if virtual_ips.lacks_virtual_ip(view, service):
                found[service.id] = None
    if isinstance(event.object, Network) and event.object.spec.ingress:
        found.update(dict.fromkeys(service_rules.all_services(view)))
    return found


def network_ids(view: View) -> Iterable[str]:
    return [network.id for network in view.networks()]


@on_change_of(Service, AppRollout, Node)
def name_owners(event: Event, view: View) -> Iterable[str]:
    """Wake a changed service's networks, or all shared ones if a name may get another owner."""
    sides = (event.before, event.after)
    if isinstance(event.object, Service):
        specs = [side.spec for side in sides if isinstance(side, Service)]
        if len(specs) > 1 and specs[0] == specs[1]:
            return ()
        return [joined.target for spec in specs for joined in spec.task_template.networks]
    return with_changed_owners(event, view)


@on_change_of(Network)
def changed_networks(event: Event, view: View) -> Iterable[str]:
    """Wake a changed network; after a deletion, wake networks awaiting a subnet."""
    if event.after is not None:
        return (event.object.id,)
    return [network.id for network in view.networks() if not network.allocated]


@on_change_of(Service, Task, Network)
def removed_networks(event: Event, view: View) -> Iterable[str]:
    """Wake networks pending deletion when they change or a task leaves them."""
    found = []
    for identity in _networks_with_freed_addresses(event):
        network = view.network(identity)
        if network is not None and network.pending_delete:
            found.append(identity)
    return found


@on_change_of(Cluster, Network, Node)
def subnets(event: Event, view: View) -> Iterable[str]:
    match event.object:
        case Cluster():
            return (ALL,)
        case Network():
            return (ALL,) if event.object.spec.ingress or event.after is None else ()
        case Node() as node:
            held = event.before.subnet if isinstance(event.before, Node) else ""
            is_freed = bool(held) and (event.after is None or node.subnet != held)
            return (ALL,) if is_freed or node_subnets.is_waiting(view, node) else ()
        case _:
            return ()

"""Converts networks, tasks and services to what a node is told about them. Pure."""

from collections.abc import Iterator

from manager.ingress.handover import app_routes, orphans_of
from manager.state.app_policies.unattended_tasks import is_backend
from manager.state.kept_networks import aliases_of, kept_aliases
from manager.state.planned_gaps import holds_requests
from manager.state.serving import is_down, is_wanted_and_starting
from manager.state.view import View
from shoal.model import shoal_labels
from shoal.model.assignment import (
    AssignedNetwork,
    NetworkEndpoint,
    NetworkService,
    Subnet,
    TaskNetwork,
)
from shoal.model.defaults import endpoint_of, is_job
from shoal.model.formats.addresses import mac_of_endpoint, without_prefix
from shoal.model.ids import NetworkID, NodeID
from shoal.model.objects import (
    Endpoint,
    Network,
    NetworkAttachment,
    Node,
    Service,
    Task,
)
from shoal.model.run_options import DOMAINNAME, run_options
from shoal.model.services.endpoint_options import fixed_addresses, fixed_mac
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand
from shoal.model.spec.network import is_encrypted, mtu_of
from shoal.model.states import TaskState


def container_id_of(task: Task) -> str:
    """Return the ID of the task's container, or of its attached standalone one."""
    if task.attached is not None:
        return task.attached.container_id
    started = task.status.container
    return started.container_id if started is not None else ""


def underlay_of(node: Node) -> str:
    """Return the address that other hosts send a node's packets to."""
    return node.data_path_addr or node.addr


def has_addresses(task: Task) -> bool:
    """Whether the task has addresses in use: it is on a node and has not ended."""
    return (
        task.node_id is not None
        and task.status.state >= TaskState.ASSIGNED
        and not task.ended
        and bool(task.networks)
    )


def networks_of_node(view: View, node: NodeID) -> list[NetworkID]:
    """Return the networks that a node has a task on, sorted."""
    return sorted(
        {
            attachment.network_id
            for task in view.tasks_of_node(node)
            if has_addresses(task)
            for attachment in task.networks
        }
    )


def assigned_network(network: Network, *, is_on_mesh: bool = False) -> AssignedNetwork:
    """Convert a network to the form sent to its nodes.

    A mesh encrypts every network from host to host, so none gets a second tunnel there.
    """
    spec = network.spec
    return AssignedNetwork(
        id=network.id,
        name=network.name,
        driver=spec.driver,
        vni=network.vni,
        subnets=tuple(Subnet(subnet=p.subnet, gateway=p.gateway) for p in network.pools),
        mtu=mtu_of(spec),
        internal=spec.internal,
        attachable=spec.attachable,
        encrypted=is_encrypted(spec) and not is_on_mesh,
        labels=spec.labels,
        options=spec.options,
    )


def task_networks(task: Task) -> tuple[TaskNetwork, ...]:
    """Convert a task's networks to the form sent to its node."""
    options = {attachment.target: attachment.driver_opts for attachment in task.spec.networks}
    return tuple(
        TaskNetwork(
            network_id=attachment.network_id,
            addresses=attachment.addresses,
            mac=_mac(task, attachment),
            aliases=attachment.aliases,
            driver_opts=options.get(attachment.network_id, {}),
        )
        for attachment in task.networks
    )


def _mac(task: Task, attachment: NetworkAttachment) -> str:
    return fixed_mac(task.spec, attachment.network_id) or mac_of_endpoint(attachment.addresses)


def network_endpoint(
    view: View, task: Task, node: Node, attachment: NetworkAttachment
) -> NetworkEndpoint:
    container = task.spec.container_spec
    hostname = container.hostname if container is not None else ""
    names = [task.name]
    if identity := container_id_of(task):
        names.append(identity[:12])
    if task.attached is not None:
        names.extend(task.attached.aliases)
    if hostname:
        hostname = expand(hostname, context_of(task, node))
        names.append(hostname)
        if domain := run_options(task.service_spec.labels).get(DOMAINNAME):
            hostname = f"{hostname}.{domain}"
    return NetworkEndpoint(
        network_id=attachment.network_id,
        task_id=task.id,
        node_id=node.id,
        underlay=underlay_of(node),
        addresses=tuple(without_prefix(address) for address in attachment.addresses),
        mac=_mac(task, attachment),
        names=tuple(dict.fromkeys(names)),
        service_id=task.service_id,
        serving=is_backend(view, task),
        starting=is_wanted_and_starting(task) and not is_down(node),
        slot=task.slot,
        hostname=hostname,
    )


def network_service(
    view: View, service: Service, network: NetworkID, app: str = ""
) -> NetworkService:
    """Return the DNS names, virtual IPs and ports of a service on one network."""
    own = aliases_of(service.spec)
    has_left = bool(app) and network not in own
    aliases = (
        *own.get(network, shoal_labels.aliases(service.spec.labels)),
        *kept_aliases(view, service).get(network, ()),
        *(_aliases_of_tasks(view, service, network) if has_left else ()),
    )
    return NetworkService(
        network_id=network,
        service_id=service.id,
        name=service.spec.name,
        aliases=tuple(dict.fromkeys(aliases)),
        virtual_ips=_virtual_ips(service.endpoint, network),
        ports=endpoint_of(service.spec).ports,
        app=app,
        fixed_addresses=fixed_addresses(service.spec.task_template, network),
        holding=bool(app) and holds_requests(view, service),
        is_job=is_job(service.spec),
        is_leaving=has_left or service.spec.name in orphans_of(app_routes(view, app)),
    )


def _aliases_of_tasks(view: View, service: Service, network: NetworkID) -> Iterator[str]:
    """Yield the aliases of the old tasks on a network, which serve until new ones are ready."""
    for task in filter(has_addresses, view.tasks_of_service(service.id)):
        for attachment in task.networks:
            yield from attachment.aliases if attachment.network_id == network else ()


def _virtual_ips(endpoint: Endpoint, network: NetworkID) -> tuple[str, ...]:
    return tuple(
        without_prefix(ip.addr) for ip in endpoint.virtual_ips if ip.network_id == network
    )

"""Converts cluster networks into the JSON of `/networks`, and of tasks. Pure."""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from manager.api.engine.wire.envelope import Json, envelope, instant
from manager.state.view import View
from shoal.model.formats.addresses import without_prefix
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, Node, Service, Task
from shoal.model.spec.network import PREDEFINED_IDS, VXLAN_IDS, NetworkSpec
from shoal.model.validate.macvlan_ipvlan import parent_of

_NONE = "<nil>"


def network_json(network: Network) -> Json:
    """Return a network as JSON, without containers: the agent adds its host's."""
    spec = network.spec
    return {
        "Name": spec.name,
        "Id": network.id,
        "Created": instant(network.created_at),
        "Scope": spec.scope,
        "Driver": spec.driver,
        "EnableIPv4": True,
        "EnableIPv6": spec.enable_ipv6,
        "IPAM": {
            "Driver": spec.ipam.driver,
            "Options": spec.ipam.options or None,
            "Config": _ipam_configs(network),
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": None,
        "Options": _options(network),
        "Labels": spec.labels,
    }


def predefined_json(view: View, name: str) -> Json:
    """Return a predefined network (`host`, `bridge`), which is usable but not listed."""
    cluster = view.cluster()
    epoch = datetime.fromtimestamp(0, UTC)
    created = cluster.created_at if cluster is not None else epoch
    spec = NetworkSpec(
        name=name, driver=name, scope="swarm", labels={"com.docker.swarm.predefined": "true"}
    )
    network = Network(
        id=NetworkID(PREDEFINED_IDS[name]), created_at=created, updated_at=created, spec=spec
    )
    return network_json(network)


def _options(network: Network) -> Json:
    found: Json = dict(network.spec.options)
    if network.vni and not parent_of(network.spec):
        found[VXLAN_IDS] = str(network.vni)
    return found


def _ipam_configs(network: Network) -> list[Json]:
    """Return the allocated subnets, or the requested ones before allocation."""
    if network.pools:
        given = ((p.subnet, p.ip_range, p.gateway, p.reserved) for p in network.pools)
    else:
        config = network.spec.ipam.config
        given = ((c.subnet, c.ip_range, c.gateway, c.auxiliary_addresses) for c in config)
    found = []
    for subnet, ip_range, gateway, reserved in given:
        shown: Json = {"Subnet": subnet}
        if ip_range:
            shown["IPRange"] = ip_range
        if gateway:
            shown["Gateway"] = gateway
        if reserved:
            shown["AuxiliaryAddresses"] = reserved
        found.append(shown)
    return found


def swarm_network_json(network: Network) -> Json:
    """Return the network in the format of a task's network attachments."""
    spec = network.spec
    given = {"Driver": {"Name": spec.ipam.driver}, "Configs": _ipam_configs(network)}
    return {
        **envelope(network),
        "Spec": {
            "Name": spec.name,
            "Labels": spec.labels,
            "DriverConfiguration": _driver(spec.driver, spec.options),
            **{name: True for name, is_so in _flags(spec) if is_so},
            "IPAMOptions": {"Driver": {"Name": spec.ipam.driver}},
            "Scope": spec.scope,
        },
        "DriverState": {"Name": spec.driver, "Options": _options(network)},
        "IPAMOptions": given,
    }


def _driver(name: str, options: Mapping[str, str]) -> Json:
    return {"Name": name, "Options": options} if options else {"Name": name}


def _flags(spec: NetworkSpec) -> Iterable[tuple[str, bool]]:
    """Yield the flags that a task's network JSON omits when false."""
    yield "IPv6Enabled", spec.enable_ipv6
    yield "Internal", spec.internal
    yield "Attachable", spec.attachable
    yield "Ingress", spec.ingress


def peers_json(view: View, network: Network) -> list[Json]:
    """Return the nodes with a task on the network; for ingress, all in the routing mesh."""
    if network.spec.ingress:
        return [{"Name": n.id, "IP": _data_path_address(n)} for n in view.nodes() if n.subnet]
    nodes = {task.node_id for task in view.tasks_on_network(network.id)} - {None}
    found = [view.node(node) for node in sorted(n for n in nodes if n is not None)]
    return [
        {"Name": node.id, "IP": _data_path_address(node)} for node in found if node is not None
    ]


def services_json(view: View, network: Network) -> Json:
    """Return the services on a network by name, with their virtual IPs, ports and tasks."""
    tasks: dict[str, list[Task]] = {}
    services = list(view.services_on_network(network.id))
    if network.spec.ingress:
        services = [
            service for service in view.services() if _virtual_ip(service, network) != _NONE
        ]
        tasks = {service.id: list(view.tasks_of_service(service.id)) for service in services}
    for task in view.tasks_on_network(network.id):
        tasks.setdefault(task.service_id, []).append(task)
    return {
        service.spec.name: {
            "VIP": _virtual_ip(service, network),
            "Ports": [
                f"Target: {port.target_port}, Publish: {port.published_port}"
                for port in service.endpoint.ports
            ],
            "LocalLBIndex": 0,
            "Tasks": list(_tasks(view, network, tasks.get(service.id, []))),
        }
        for service in services
    }


def _virtual_ip(service: Service, network: Network) -> str:
    found = [ip.addr for ip in service.endpoint.virtual_ips if ip.network_id == network.id]
    return without_prefix(found[0]) if found else _NONE


def _tasks(view: View, network: Network, tasks: Iterable[Task]) -> Iterable[Json]:
    for task in tasks:
        node = view.node(task.node_id) if task.node_id is not None else None
        addresses = [
            address
            for attachment in task.networks
            if attachment.network_id == network.id
            for address in attachment.addresses
        ]
        if network.spec.ingress:
            addresses = [] if task.ended else list(task.status.addresses)
            if not addresses:
                continue
        yield {
            "Name": task.name,
            "EndpointID": task.id,
            "EndpointIP": without_prefix(addresses[0]) if addresses else "",
            "Info": {"Host IP": _data_path_address(node) if node is not None else ""},
        }


def _data_path_address(node: Node) -> str:
    return node.data_path_addr or node.addr

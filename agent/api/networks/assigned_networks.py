"""Converts the cluster networks in this node's assignments to Docker's JSON. Pure."""

from collections.abc import Iterable
from typing import Any

from agent.engine.container import Container
from agent.network.desired_state import GWBRIDGE
from shoal.model.assignment import (
    AssignedNetwork,
    AssignedTask,
    Assignments,
    NetworkEndpoint,
    TaskNetwork,
)

Json = dict[str, Any]

_NEVER = "0001-01-01T00:00:00Z"
"""Placeholder for the creation time, which only managers know."""


def networks_of(assignments: Assignments) -> list[AssignedNetwork]:
    """Return the assigned networks: those that this node has tasks on, and `ingress`."""
    ingress = assignments.mesh.ingress
    return [*([ingress] if ingress is not None else []), *assignments.networks.values()]


def network_json(assignments: Assignments, network: AssignedNetwork) -> Json:
    """Return a network as `/networks` shows it."""
    return {
        "Name": network.name,
        "Id": network.id,
        "Created": _NEVER,
        "Scope": "swarm",
        "Driver": network.driver,
        "EnableIPv4": True,
        "EnableIPv6": any(":" in pool.subnet for pool in network.subnets),
        "IPAM": {
            "Driver": "default",
            "Options": None,
            "Config": [{"Subnet": s.subnet, "Gateway": s.gateway} for s in network.subnets],
        },
        "Internal": network.internal,
        "Attachable": network.attachable,
        "Ingress": network is assignments.mesh.ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": None,
        "Options": network.options,
        "Labels": network.labels,
    }


def services_json(assignments: Assignments, network: AssignedNetwork) -> Json:
    """Return `Peers` and `Services` of a network, for `docker network inspect --verbose`."""
    endpoints = [
        endpoint
        for endpoint in assignments.endpoints.values()
        if endpoint.network_id == network.id
    ]
    hosts = sorted({(endpoint.node_id, endpoint.underlay) for endpoint in endpoints})
    if network is assignments.mesh.ingress:
        hosts = [(peer.node_id, peer.address) for peer in assignments.mesh.peers]
    return {
        "Peers": [{"Name": node, "IP": underlay} for node, underlay in hosts],
        "Services": {
            service.name: {
                "VIP": service.virtual_ips[0] if service.virtual_ips else "<nil>",
                "Ports": [
                    f"Target: {port.target_port}, Publish: {port.published_port}"
                    for port in service.ports
                ],
                "LocalLBIndex": 0,
                "Tasks": [
                    _task(endpoint)
                    for endpoint in endpoints
                    if endpoint.service_id == service.service_id
                ],
            }
            for service in assignments.services.values()
            if service.network_id == network.id
        },
    }


def _task(endpoint: NetworkEndpoint) -> Json:
    return {
        "Name": endpoint.names[0] if endpoint.names else "",
        "EndpointID": endpoint.task_id,
        "EndpointIP": endpoint.addresses[0] if endpoint.addresses else "",
        "Info": {"Host IP": endpoint.underlay},
    }


def containers_on(
    assignments: Assignments, network: str, containers: Iterable[Container]
) -> Json:
    """Return the running containers of this host on a network, by id."""
    ingress = assignments.mesh.ingress
    if ingress is not None and network == ingress.id:
        return _ingress_containers(assignments, containers)
    attachments = {
        task.attached or task.id: (task, attachment)
        for task in assignments.tasks.values()
        for attachment in task.networks
        if attachment.network_id == network
    }
    found = {}
    for container in containers:
        record = container.record
        attached = attachments.get(record.owner) or attachments.get(record.id)
        if attached is not None and record.state.running:
            found[record.id] = _container_json(record.name, *attached)
    return found


def _ingress_containers(assignments: Assignments, containers: Iterable[Container]) -> Json:
    """Return the running containers that receive requests for published ports, by id."""
    backends = {
        backend.address for port in assignments.ingress.ports for backend in port.backends
    }
    found = {}
    for container in containers:
        record = container.record
        endpoint = record.endpoint if record.state.running else None
        attachment = endpoint.on(GWBRIDGE) if endpoint is not None else None
        if attachment is not None and attachment.ipv4 in backends:
            found[record.id] = {
                "Name": record.name,
                "EndpointID": record.owner,
                "MacAddress": attachment.mac,
                "IPv4Address": attachment.addresses[0],
                "IPv6Address": "",
            }
    return found


def _container_json(name: str, task: AssignedTask, attachment: TaskNetwork) -> Json:
    return {
        "Name": name,
        "EndpointID": task.id,
        "MacAddress": attachment.mac,
        "IPv4Address": next((a for a in attachment.addresses if ":" not in a), ""),
        "IPv6Address": next((a for a in attachment.addresses if ":" in a), ""),
    }

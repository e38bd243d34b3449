"""Allocates the published ports of services in ingress mode. Pure.

User-defined ports are used as they are. Others get the lowest free port from 30000 to 32767 and
keep it across updates. Guard keys in the store prevent duplicates (`manager.store.keys`). Ports
in mode `host` belong to tasks; the scheduler checks them.
"""

from collections.abc import Iterable
from datetime import datetime

import msgspec

from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import endpoint_of, ingress_ports, is_host_port, protocol_of
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Endpoint, Service
from shoal.model.spec.service import PortConfig

FIRST_AUTOMATIC = 30000
LAST_AUTOMATIC = 32767

Port = tuple[str, int]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Assign a service's published ports, all or nothing."""
    del ids
    service = view.service(ServiceID(key))
    if service is None or allocated(service):
        return NOTHING
    found = _allocate(view, service)
    if isinstance(found, str):
        return NOTHING
    endpoint = msgspec.structs.replace(
        service.endpoint, spec=endpoint_of(service.spec), ports=found
    )
    changed = msgspec.structs.replace(service, endpoint=endpoint, updated_at=now)
    return Decision(groups=(Group((Update(changed),), reason="publish ports"),))


def allocated(service: Service) -> bool:
    """Whether all ports in the service's spec are allocated."""
    wanted = endpoint_of(service.spec)
    if service.endpoint.spec != wanted:
        return False
    have = service.endpoint.ports
    return len(have) == len(wanted.ports) and all(
        port.published_port or is_host_port(port) for port in have
    )


def why_unallocated(view: View, service: Service) -> str | None:
    """Return why the service's ports cannot be allocated; None if they can."""
    if allocated(service):
        return None
    found = _allocate(view, service)
    return found if isinstance(found, str) else None


def _allocate(view: View, service: Service) -> tuple[PortConfig, ...] | str:
    """Return the service's allocated ports, or an error if one is unavailable."""
    taken = _taken(view, service)
    wanted = endpoint_of(service.spec).ports
    for port in wanted:
        holder = taken.get((protocol_of(port), port.published_port))
        if port.published_port and not is_host_port(port) and holder is not None:
            return (
                f"port {port.published_port}/{protocol_of(port)} "
                f"is already published by service {holder}"
            )
    own = {_port(port): "" for port in ingress_ports(wanted)}
    taken.update(own)
    kept = list(service.endpoint.ports)
    given: list[PortConfig] = []
    for port in wanted:
        filled = port if is_host_port(port) or port.published_port else None
        filled = filled or _previous_port(port, kept, taken) or _lowest_free_port(port, taken)
        if filled is None:
            return (
                f"no free {protocol_of(port)} port for target port {port.target_port}: all of "
                f"{FIRST_AUTOMATIC} to {LAST_AUTOMATIC} are published"
            )
        if not is_host_port(port):
            taken[_port(filled)] = service.spec.name
        given.append(_with_defaults(filled))
    return tuple(given)


def _port(port: PortConfig) -> Port:
    return (protocol_of(port), port.published_port)


def _with_defaults(port: PortConfig) -> PortConfig:
    """Return the port with protocol and mode filled in, as Docker shows them."""
    return msgspec.structs.replace(
        port, protocol=protocol_of(port), publish_mode=port.publish_mode or "ingress"
    )


def _taken(view: View, service: Service) -> dict[Port, str]:
    """Return the ports that other services publish, and those services' names."""
    return {
        _port(port): other.spec.name
        for other in view.services()
        if other.id != service.id
        for port in published_ports(other.endpoint)
    }


def published_ports(endpoint: Endpoint) -> Iterable[PortConfig]:
    """Return the ports that an endpoint publishes in ingress mode."""
    return [port for port in ingress_ports(endpoint.ports) if port.published_port]


def _previous_port(
    port: PortConfig, kept: list[PortConfig], taken: dict[Port, str]
) -> PortConfig | None:
    """Return the service's previous port for the same target, if any."""
    for old in kept:
        same = old.target_port == port.target_port and protocol_of(old) == protocol_of(port)
        in_range = FIRST_AUTOMATIC <= old.published_port <= LAST_AUTOMATIC
        if same and in_range and not is_host_port(old) and _port(old) not in taken:
            kept.remove(old)
            return msgspec.structs.replace(port, published_port=old.published_port)
    return None


def _lowest_free_port(port: PortConfig, taken: dict[Port, str]) -> PortConfig | None:
    protocol = protocol_of(port)
    for number in range(FIRST_AUTOMATIC, LAST_AUTOMATIC + 1):
        if (protocol, number) not in taken:
            return msgspec.structs.replace(port, published_port=number)
    return None

"""Finds the services of an app that may call each other through their host. Pure."""

from collections import Counter
from collections.abc import Sequence

from manager.apps.plan.placement.members import Member
from manager.apps.services.spec_entries import container_of
from shoal.model.defaults import (
    endpoint_of,
    host_ports,
    is_global,
    is_host_port,
    is_on_host_network,
    protocol_of,
)
from shoal.model.host_paths import concurrent_tasks, has_loopback_port
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.container_settings import HOST_GATEWAY


def meeting_on_host(members: Sequence[Member]) -> list[str]:
    """Return the services that listen on their host, then those that only call it.

    The routing mesh and global services are on every node, so they need no placement. Tasks
    that would open the same port cannot share a node, and are left out. So is a stopped service
    whose node is not known any more: it may have run apart from the others.
    """
    specs = [
        member.spec
        for member in members
        if not is_global(member.spec)
        if member.homes or member.is_forced or member.before is None
        if not (_uses_host_network(member.spec) and concurrent_tasks(member.spec) > 1)
    ]
    uses = Counter(port for spec in specs for port in _node_ports(spec))
    specs = [spec for spec in specs if all(uses[port] == 1 for port in _node_ports(spec))]
    on_host = [spec.name for spec in specs if _uses_host_network(spec)]
    listeners = on_host + [spec.name for spec in specs if _has_local_port(spec)]
    callers = on_host + [spec.name for spec in specs if _names_host_gateway(spec)]
    names = list(dict.fromkeys(listeners + callers))
    return names if listeners and callers and len(names) > 1 else []


def _uses_host_network(spec: ServiceSpec) -> bool:
    return is_on_host_network(spec.task_template)


def _names_host_gateway(spec: ServiceSpec) -> bool:
    return any(line.split()[:1] == [HOST_GATEWAY] for line in container_of(spec).hosts)


def _has_local_port(spec: ServiceSpec) -> bool:
    """A port on another IP address is called at that address, from any node."""
    has_port = has_loopback_port(spec) or any(map(is_host_port, endpoint_of(spec).ports))
    return has_port and concurrent_tasks(spec) <= 1


def _node_ports(spec: ServiceSpec) -> set[tuple[int, str]]:
    return {(p.published_port, protocol_of(p)) for p in host_ports(spec) if p.published_port}

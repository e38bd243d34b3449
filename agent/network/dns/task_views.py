"""Per-task DNS and virtual IP overrides for reaching the task's own service. Pure.

A program cannot listen on a virtual IP, and during an update the virtual IP routes to the old
task. So in a `shoal deploy` app, a task's service name resolves to its own IP address, unless
it is serving alongside other replicas. Outside such apps, the virtual IP routes a task to
itself while no task is serving.
"""

from collections.abc import Mapping, Sequence

import msgspec

from agent.network.dns.answers import Zone
from agent.network.load_balancing import Backends, packed, virtual_ips_to
from shoal.model.assignment import NetworkEndpoint, NetworkService
from shoal.model.ids import NodeID


class TaskView(msgspec.Struct, frozen=True, kw_only=True):
    """Names and virtual IPs that take precedence in one task's container, on one network."""

    zone: Zone | None = None
    virtual_ips: Mapping[str, Backends] = {}


def reachable_in_app(endpoints: Sequence[NetworkEndpoint]) -> list[NetworkEndpoint]:
    """Return the serving tasks or, if there are none, the starting ones."""
    serving = [endpoint for endpoint in endpoints if endpoint.serving]
    return serving or [endpoint for endpoint in endpoints if endpoint.starting]


def task_views(
    network: str, service: NetworkService, endpoints: Sequence[NetworkEndpoint], node: NodeID
) -> dict[str, TaskView]:
    """Return the views of a service's tasks on one node, by their IPv4 addresses."""
    local = [task for task in endpoints if task.node_id == node and task.addresses]
    if not service.app:
        if any(endpoint.serving for endpoint in endpoints):
            return {}
        return {
            t.addresses[0]: TaskView(virtual_ips=virtual_ips_to(service, [t])) for t in local
        }
    reachable = reachable_in_app(endpoints)
    if len({_slot(endpoint) for endpoint in reachable}) > 1:
        local = [task for task in local if not task.serving]
    return {
        task.addresses[0]: TaskView(zone=_own_zone(network, service, task, reachable))
        for task in local
    }


def _own_zone(
    network: str,
    service: NetworkService,
    task: NetworkEndpoint,
    reachable: Sequence[NetworkEndpoint],
) -> Zone:
    """Build the DNS zone a task sees for its own service, listing itself first."""
    replicas = [other for other in reachable if _slot(other) != _slot(task)]
    own = tuple(map(packed, task.addresses))
    with_replicas = own + tuple(packed(a) for other in replicas for a in other.addresses)
    names: dict[str, tuple[bytes, ...]] = {}
    for name in (service.name, *service.aliases):
        names[name.lower()] = own if service.virtual_ips else with_replicas
        names[f"tasks.{name.lower()}"] = with_replicas
    return Zone(network=network.lower(), names=names, pointers={}, ordered=True)


def _slot(endpoint: NetworkEndpoint) -> int | str:
    """Return the slot number, or the node ID for a global service."""
    return endpoint.slot or endpoint.node_id

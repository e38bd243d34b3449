"""Per-task DNS and virtual IP overrides for reaching the task's own service. Pure.

A program can listen only on an address of its interface, and during an update the virtual IP
routes to the old task. So in a `shoal deploy` app, a task's service name resolves to the
address of its interface, unless it is serving alongside other replicas. Outside such apps, the
virtual IP routes a task to itself while no task is serving.
"""

from collections.abc import Mapping, Sequence

import msgspec

from agent.network.dns.single_tasks import stable_addresses
from agent.network.load_balancing import Backends, packed, virtual_ips_to
from shoal.model.assignment import NetworkEndpoint, NetworkService
from shoal.model.dns.answers import Zone
from shoal.model.ids import NodeID


class TaskView(msgspec.Struct, frozen=True, kw_only=True):
    """Names and virtual IPs that take precedence in one task's container, on one network.

    `stable_zone` replaces `zone` if the task's interface has the service's virtual IP.
    """

    zone: Zone | None = None
    stable_zone: Zone | None = None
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
    has_replicas = len({_slot(endpoint) for endpoint in reachable}) > 1
    return {
        task.addresses[0]: _app_task_view(
            network, service, task, reachable, is_balanced=has_replicas and task.serving
        )
        for task in local
    }


def _app_task_view(
    network: str,
    service: NetworkService,
    task: NetworkEndpoint,
    reachable: Sequence[NetworkEndpoint],
    *,
    is_balanced: bool,
) -> TaskView:
    """Build the zones that a task sees for its own service.

    A task that has the virtual IP reaches only itself there, so DNS balances for it instead.
    """
    replicas = [
        a for other in reachable if _slot(other) != _slot(task) for a in other.addresses
    ]

    def zone(own: Sequence[str]) -> Zone:
        with_replicas = tuple(map(packed, (*own, *replicas)))
        is_alone = service.virtual_ips and not is_balanced
        names: dict[str, tuple[bytes, ...]] = {}
        for name in (service.name, *service.aliases):
            names[name.lower()] = with_replicas[: len(own)] if is_alone else with_replicas
            names[f"tasks.{name.lower()}"] = with_replicas
        return Zone(network=network.lower(), names=names, pointers={}, ordered=not is_balanced)

    return TaskView(
        zone=None if is_balanced else zone(task.addresses),
        stable_zone=zone(stable_addresses(service, task)),
    )


def _slot(endpoint: NetworkEndpoint) -> int | str:
    """Return the slot number, or the node ID for a global service."""
    return endpoint.slot or endpoint.node_id

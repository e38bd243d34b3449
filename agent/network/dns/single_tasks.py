"""The addresses under which other containers know the task of a single-task service. Pure.

Such a task is known by its service's virtual IP: its names resolve to it, and its connections
seem to come from it (`nftables.source_rules`).
"""

from collections.abc import Sequence

from agent.network.load_balancing import canonical, family
from shoal.model.assignment import NetworkEndpoint, NetworkService


def known_addresses(service: NetworkService, task: NetworkEndpoint) -> tuple[str, ...]:
    """Return the addresses that a task's host name and `tasks.SERVICE` resolve to."""
    return stable_addresses(service, task) if service.is_single else task.addresses


def stable_addresses(service: NetworkService, task: NetworkEndpoint) -> tuple[str, ...]:
    """Return a task's addresses, each replaced by the virtual IP of its version, if any."""
    virtual = {family(address): address for address in service.virtual_ips}
    return tuple(virtual.get(family(address), address) for address in task.addresses)


def source_addresses(
    service: NetworkService, tasks: Sequence[NetworkEndpoint]
) -> dict[str, str]:
    """Return the virtual IP that each address of these tasks appears as."""
    return {
        canonical(own): canonical(known)
        for task in (tasks if service.is_single else ())
        for own, known in zip(task.addresses, stable_addresses(service, task), strict=True)
        if own != known
    }

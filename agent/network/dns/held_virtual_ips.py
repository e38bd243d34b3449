"""Decides which virtual IPs hold new TCP connections during a task replacement. Pure.

This applies when a service's only task is being replaced. A container drops its SYN packets to
such an address, so its kernel retransmits them until the new task serves. Jobs, starting
tasks and other members of its cluster are not held: the new task may need them to become
ready. All holds expire after `HOLD_SECONDS`.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.network_views import NetworkView
from agent.network.dns.task_views import TaskView
from agent.network.load_balancing import HOLD, canonical
from shoal.model.assignment import NetworkService
from shoal.model.defaults import HOLD_SECONDS


class HeldVirtualIps:
    """Tracks how long each service has been without a task.

    Attributes:
        next_end: when the next active hold expires; None if there is none.
    """

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}
        self.next_end: float | None = None

    def added_to(
        self, views: Mapping[str, NetworkView], networks: ClusterNetworks, now: float
    ) -> Mapping[str, NetworkView]:
        """Return the network views with the currently active holds added."""
        waiting = {key for key, service in networks.services.items() if service.holding}
        for endpoint in networks.endpoints.values() if waiting else ():
            if endpoint.serving:
                waiting.discard(f"{endpoint.network_id}/{endpoint.service_id}")
        self._ends = {key: self._ends.get(key, now + HOLD_SECONDS) for key in waiting}
        lasting = {key: end for key, end in self._ends.items() if end > now}
        self.next_end = min(lasting.values(), default=None)
        found = dict(views)
        for service in (networks.services[key] for key in lasting):
            if (view := found.get(service.network_id)) is not None:
                found[service.network_id] = _with_hold(view, networks, service)
        return found


def _with_hold(
    view: NetworkView, networks: ClusterNetworks, held: NetworkService
) -> NetworkView:
    holds = {canonical(address): HOLD for address in held.virtual_ips}
    tasks = dict(view.tasks)
    for client in networks.endpoints.values():
        if (client.node_id, client.network_id) != (networks.node_id, held.network_id):
            continue
        service = networks.services.get(f"{client.network_id}/{client.service_id}")
        is_needed = service is not None and (service.is_job or service.name in held.members)
        if client.starting or service is held or is_needed:
            continue
        for address in client.addresses[:1]:
            task = tasks.get(address, TaskView())
            tasks[address] = replace(task, virtual_ips={**task.virtual_ips, **holds})
    return replace(view, tasks=tasks)

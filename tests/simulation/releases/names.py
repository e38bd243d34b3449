"""Name lookups and virtual IPs, from the assignments that each node's agent has applied.

The views are the agent's own. Only the kernel, which follows them, is replaced.
"""

import random
import socket
from collections import defaultdict
from collections.abc import Mapping

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.held_virtual_ips import HeldVirtualIps
from agent.network.dns.network_views import (
    ClusterViews,
    NetworkView,
    lookup_order,
    virtual_ip_overrides,
)
from agent.network.load_balancing import HOLD
from shoal.common.clock import monotonic
from shoal.model.apps.versions import app_of
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.ids import NodeID, TaskID
from tests.simulation.hosts import Host
from tests.simulation.releases.seen import Miss


class _NodeViews:
    """The views of one node, which are rebuilt when it has applied other assignments."""

    def __init__(self) -> None:
        self._applied: Assignments | None = None
        self._builder, self._holds = ClusterViews(), HeldVirtualIps()

    def of(self, node: NodeID, applied: Assignments) -> Mapping[str, NetworkView]:
        if applied is not self._applied:
            self._applied = applied
            self._networks = ClusterNetworks(
                node_id=node,
                underlay=node,
                networks=applied.networks,
                endpoints=applied.endpoints,
                services=applied.services,
            )
            self._views = self._builder.update(self._networks)
        return self._holds.added_to(self._views, self._networks, monotonic())


class Names:
    """A node whose agent does not run keeps the last names that it had."""

    def __init__(self, hosts: Mapping[NodeID, Host], rng: random.Random) -> None:
        self._hosts = hosts
        self._rng = rng
        self._nodes: dict[NodeID, _NodeViews] = defaultdict(_NodeViews)

    def look_up(self, node: NodeID, client: AssignedTask, name: str) -> TaskID | Miss | None:
        """Return the task that gets a container's connection to a name; None if it is held."""
        applied = self._hosts[node].host_network.networks
        of_node = self._nodes[node].of(node, applied)
        joined = [network for network in client.networks if network.network_id in of_node]
        views = [of_node[network.network_id] for network in joined]
        own = [network.addresses[0].partition("/")[0] for network in joined]
        app = app_of(client.container.labels)
        answers = (zone.names.get(name) for zone in lookup_order(views, app, own))
        if (answer := next(filter(None, answers), None)) is None:
            return Miss.UNKNOWN_NAME
        address = socket.inet_ntoa(self._rng.choice(answer))
        virtual = {ip: to for view in views for ip, to in view.virtual_ips.items()}
        backends = (virtual | virtual_ip_overrides(views, app, own)).get(address, (address,))
        if backends == HOLD:
            return None
        if not backends:
            return Miss.NO_TASK
        backend = self._rng.choice(backends)
        tasks = (e.task_id for e in applied.endpoints.values() if backend in e.addresses)
        return next(tasks, Miss.GONE)

    def knows(self, node: NodeID, client: AssignedTask) -> bool:
        """Whether a node has a route for its containers' replies to a task."""
        endpoints = self._hosts[node].host_network.networks.endpoints
        return any(f"{n.network_id}/{client.id}" in endpoints for n in client.networks)

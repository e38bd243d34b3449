"""The cluster's networks, as `/networks` shows them on this host.

On a manager they come from the manager process. A worker knows only the networks in its
assignments, and so does a manager while the cluster has no quorum. This host's containers on a
network are always added here.
"""

from collections.abc import Iterable

import structlog

from agent.api.cluster import ClusterGateway
from agent.api.networks.assigned_networks import (
    containers_on,
    network_json,
    networks_of,
    services_json,
)
from agent.api.networks.local_networks import Json
from agent.engine.container import Container
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.query import Filters
from shoal.model.assignment import AssignedNetwork
from shoal.model.errors import NotFound, Unavailable
from shoal.model.validate.network import NAME_LENGTH

_log = structlog.get_logger(__name__)


class ClusterNetworks:
    """The cluster's networks; `containers` are this host's."""

    def __init__(self, cluster: ClusterGateway, containers: Iterable[Container]) -> None:
        self._cluster = cluster
        self._containers = containers

    async def list_matching(self, filters: Filters, text: str) -> list[Json]:
        """Return the networks that match the filters; `text` is their original JSON."""
        if self._cluster.is_manager:
            try:
                found: list[Json] = await self._cluster.ask(
                    "GET", build_target("/networks", query={"filters": text} if text else {})
                )
            except Unavailable as error:
                _log.warning(
                    "manager not available, list of networks is incomplete", reason=str(error)
                )
            else:
                return found
        return [
            network_json(self._cluster.assignments(), network)
            async for network in paced(list(self._assigned_networks()))
            if _matches(network, filters)
        ]

    async def find(self, text: str, scope: str = "", *, verbose: bool) -> list[Json]:
        """Find a network via the manager, or else in this node's assignments."""
        if not self._cluster.is_manager:
            return self._matching_assigned(text, verbose=verbose)
        query = {"verbose": "1" if verbose else "0", "scope": scope}
        try:
            shown: Json = await self._cluster.ask(
                "GET", build_target("/networks", text, query=query)
            )
        except NotFound:
            return []
        except Unavailable:
            found = self._matching_assigned(text, verbose=verbose)
            if not found:
                raise
            return found
        return [shown | {"Containers": self._containers_json(shown["Id"])}]

    def _matching_assigned(self, text: str, *, verbose: bool) -> list[Json]:
        assignments = self._cluster.assignments()
        return [
            network_json(assignments, network)
            | {"Containers": self._containers_json(network.id)}
            | (services_json(assignments, network) if verbose else {})
            for network in self._assigned_networks()
            if text == network.name or network.id.startswith(text)
        ]

    async def has_name(self, name: str) -> bool:
        """Whether the cluster has a network of exactly this name, as far as is known here."""
        found = await self.find(name[:NAME_LENGTH], verbose=False)
        return any(network["Name"] == name for network in found)

    async def create(self, body: bytes) -> Json:
        """Create a network via the manager; return its response."""
        answer: Json = await self._cluster.ask("POST", "/networks/create", body)
        return answer

    async def remove(self, identity: str) -> None:
        """Remove a network via the manager, unless it is in use."""
        await self._cluster.ask("DELETE", build_target("/networks", identity))

    async def prune(self, filters: str) -> list[str]:
        """Prune unused networks via the manager; return their names, none on a worker."""
        if not self._cluster.is_manager:
            return []
        target = build_target("/networks/prune", query={"filters": filters} if filters else {})
        answer: Json = await self._cluster.ask("POST", target)
        return list(answer["NetworksDeleted"] or ())

    def _assigned_networks(self) -> Iterable[AssignedNetwork]:
        return networks_of(self._cluster.assignments())

    def _containers_json(self, network: str) -> Json:
        return containers_on(self._cluster.assignments(), network, self._containers)


def _matches(network: AssignedNetwork, filters: Filters) -> bool:
    return (
        filters.pattern("name", network.name)
        and filters.prefix("id", network.id)
        and filters.exact("driver", network.driver)
        and filters.exact("scope", "swarm")
        and filters.labels(network.labels)
        and filters.exact("type", "custom")
        and filters.boolean("dangling") is not True
    )

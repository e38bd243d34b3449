"""Handles `/networks`: this host's networks and the cluster's in one list.

A name or id is looked up in both, by the same rules for all requests.
"""

from collections.abc import Sequence

import msgspec
from aiohttp import web

from agent.api.networks.cluster_networks import ClusterNetworks
from agent.api.networks.local_networks import Json, LocalNetworks
from shoal.common.engine_http.body import decode_paced
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import (
    NETWORK_FILTERS,
    NETWORK_TYPES,
    PRUNE_FILTERS,
)
from shoal.model.api.routes import docker_routes
from shoal.model.errors import AlreadyExists, InvalidArgument, NotFound, Unavailable
from shoal.model.spec.network import NetworkSpec

_OF_CLUSTER = ("swarm", "global")


class NetworkHandlers:
    """Handlers for networks."""

    def __init__(self, local: LocalNetworks, cluster: ClusterNetworks) -> None:
        self._local = local
        self._cluster = cluster

    @handles(docker_routes.NETWORK_LIST, docker_routes.NETWORK_LIST_WITH_SLASH)
    async def list_all(self, call: Call) -> web.StreamResponse:
        filters = call.filters(NETWORK_FILTERS)
        filters.one_of("type", NETWORK_TYPES)
        of_cluster = await self._cluster.list_matching(filters, call.text("filters"))
        return call.json(of_cluster + await self._local.list_matching(filters))

    @handles(docker_routes.NETWORK_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        body = await call.json_body()
        spec = await decode_paced(body, NetworkSpec)
        if _for_cluster(spec):
            call.is_forwarded = True
            self._local.check_free(spec.name)
            if spec.config_from.network:
                body = msgspec.json.encode(self._local.configured(spec))
            return call.json(await self._cluster.create(body), 201)
        if await self._cluster.has_name(spec.name):
            raise AlreadyExists(f"network with name {spec.name} already exists")
        return call.json(await self._local.create(spec), 201)

    @handles(docker_routes.NETWORK_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        text, scope = call.parts["id"], call.text("scope")
        return call.json(await self._find(text, scope, verbose=call.flag("verbose")))

    @handles(docker_routes.NETWORK_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        found = await self._find(call.parts["id"], "", verbose=False)
        if found["Scope"] == "local":
            await self._local.remove(found["Id"])
        else:
            call.is_forwarded = True
            await self._cluster.remove(found["Id"])
        return call.empty()

    @handles(docker_routes.NETWORK_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        filters = call.filters(PRUNE_FILTERS)
        # The cluster's first: if that fails, nothing was removed.
        removed = await self._cluster.prune(call.text("filters"))
        removed += await self._local.prune(filters)
        return call.json({"NetworksDeleted": removed or None})

    async def _find(self, text: str, scope: str, *, verbose: bool) -> Json:
        """Return the one network that matches, with all details."""
        local = self._local.find(text) if scope in ("", "local") else []
        for network in local:
            if network["Id"] == text:
                return network
        if scope == "local":
            return _best_match(text, local)
        try:
            of_cluster = await self._cluster.find(text, scope, verbose=verbose)
        except Unavailable:
            if not local:
                raise
            of_cluster = []
        return _best_match(text, [*local, *of_cluster])


def _for_cluster(spec: NetworkSpec) -> bool:
    """Whether the network is cluster-wide rather than local to this host."""
    return spec.driver == "overlay" or spec.scope in _OF_CLUSTER or spec.ingress


def _best_match(text: str, found: Sequence[Json]) -> Json:
    """Return the best match: by id, then by name, then by id prefix."""
    for field, matches in (
        ("ID", [network for network in found if network["Id"] == text]),
        ("name", [network for network in found if network["Name"] == text]),
        ("ID prefix", [network for network in found if network["Id"].startswith(text)]),
    ):
        if len(matches) > 1:
            raise InvalidArgument(
                f"network {text} is ambiguous ({len(matches)} matches found based on {field})"
            )
        if matches:
            return matches[0]
    raise NotFound(f"network {text} not found")

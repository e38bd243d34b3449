"""`/networks` for cluster networks. The agent adds the networks of its own host."""

from aiohttp import web

from manager.api.backend import Backend
from manager.api.engine.wire.networks import (
    network_json,
    peers_json,
    predefined_json,
    services_json,
)
from manager.apps.commands.version_recorder import VersionRecorder
from manager.cluster_objects.lookup import find_network, visible_networks
from manager.cluster_objects.networks import in_use, route_warnings
from manager.state.view import View
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import (
    NETWORK_FILTERS,
    NETWORK_TYPES,
    PRUNE_FILTERS,
    PruneFilters,
)
from shoal.model.api.routes import docker_routes
from shoal.model.errors import NotFound
from shoal.model.objects import Network
from shoal.model.spec.network import PREDEFINED_IDS, NetworkSpec
from shoal.model.validate.network import network_warnings


class NetworkHandlers:
    """The handlers of cluster networks."""

    def __init__(self, backend: Backend, versions: VersionRecorder) -> None:
        self._versions = versions
        self._backend = backend

    @handles(docker_routes.NETWORK_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        filters = call.filters(NETWORK_FILTERS)
        filters.one_of("type", NETWORK_TYPES)
        self._versions.listed_networks(filters.get("label"))
        view = (await self._backend.read(call)).memory
        return call.json(
            [
                network_json(network)
                async for network in paced(list(visible_networks(view)))
                if _matches(view, network, filters)
            ]
        )

    @handles(docker_routes.NETWORK_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        spec = await call.body(NetworkSpec)
        operations = self._backend.operations
        network_id = await operations.networks.create(spec)
        warnings = (*network_warnings(spec), *route_warnings(operations.memory, spec))
        return call.json({"Id": network_id, "Warning": "; ".join(warnings)}, 201)

    @handles(docker_routes.NETWORK_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        name_or_id, scope = call.parts["id"], call.text("scope")
        if scope not in ("", "swarm", "global"):
            raise NotFound(f"network {name_or_id} not found")
        for name, network_id in PREDEFINED_IDS.items():
            if name_or_id == network_id or (name_or_id == name and scope == "swarm"):
                return call.json(predefined_json(view, name))
        network = find_network(view, name_or_id)
        shown = network_json(network)
        if peers := peers_json(view, network):
            shown["Peers"] = peers
        if call.flag("verbose"):
            shown["Services"] = services_json(view, network)
        return call.json(shown)

    @handles(docker_routes.NETWORK_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.networks.remove(call.parts["id"])
        return call.empty()

    @handles(docker_routes.NETWORK_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        pruning = PruneFilters(call.filters(PRUNE_FILTERS), self._backend.clock.now())
        operations = await self._backend.read(call)
        unused = [
            network
            for network in visible_networks(operations.memory)
            if not in_use(operations.memory, network)
            and pruning.matches(network.spec.labels, network.created_at)
        ]
        removed = [
            network.name
            for network in unused
            if await operations.networks.remove_if_unused(network.id)
        ]
        return call.json({"NetworksDeleted": removed or None})


def _matches(view: View, network: Network, filters: Filters) -> bool:
    dangling = filters.boolean("dangling")
    return (
        filters.prefix("id", network.id)
        and filters.pattern("name", network.name)
        and filters.exact("driver", network.spec.driver)
        and filters.exact("scope", network.spec.scope)
        and filters.labels(network.spec.labels)
        and filters.exact("type", "custom")
        and (dangling is None or dangling is not in_use(view, network))
    )

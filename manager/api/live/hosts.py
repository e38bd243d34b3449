"""`/shoal/v1/nodes` and `/shoal/v1/inventory`; `shoal.model.api.hosts` lists the routes."""

import asyncio
from collections.abc import Sequence
from functools import partial
from shlex import quote

import msgspec
from aiohttp import web
from msgspec.structs import replace

from manager.access.app_views import visible_inventory
from manager.agents.node_requests import ask_node
from manager.api.backend import Backend
from manager.api.live import inventory
from manager.api.live.drain_forecast import drain_forecast, loss_forecast
from manager.api.live.image_forecast import ImageForecast
from manager.api.live.label_forecast import label_warnings
from manager.api.live.node_inventory import LISTS, read_containers, read_inventory
from manager.api.live.node_removal import (
    forecast_removal,
    leaving_nodes,
    require_removal_consent,
)
from manager.api.query_consent import confirmations, require_query_consent, with_ids
from manager.apps.plan.container_data import node_data_risks
from manager.apps.services.drain_risks import drain_risks
from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.volume_reports import await_removal_report
from manager.images.service_pulls import task_login
from manager.store.tables import tables_of
from manager.volumes.replication.status import without_quorum
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.router import handles
from shoal.model.api.hosts import (
    AvailabilityChange,
    HostForecast,
    Inventory,
    LabelForecast,
    NodeLabels,
    Pruned,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.objects import Node
from shoal.model.states import Availability, NodeRole

_FORECASTS = {"drain": drain_forecast, "loss": loss_forecast}
_REMOVAL = "removal"
_PRUNES = (
    "/build/prune?all=1",
    build_target("/images/prune", query={"filters": '{"dangling":["false"]}'}),
)
_NO_QUORUM = "This manager has no quorum: this is the last known state"


class HostHandlers:
    """The handlers of nodes and their inventory. Reads also work without a quorum."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory
        self._nodes = backend.operations.nodes

    async def _node(self, call: Call) -> Node:
        return find_node((await self._backend.read(call)).memory, call.parts["id"])

    @handles(shoal_routes.NODE_FORECAST)
    async def forecast(self, call: Call) -> web.StreamResponse:
        if (event := call.text("event")) not in (*_FORECASTS, _REMOVAL):
            raise InvalidArgument(
                f"event: must be drain, loss or removal, not {event!r}", field="event"
            )
        await self._backend.catch_up(call)
        node = find_node(self._view, call.parts["id"])
        if event == _REMOVAL:
            risks = await forecast_removal(self._backend, leaving_nodes(self._view, call))
            return call.json(
                HostForecast(services=(), loses_quorum=False, notices=(), risks=risks)
            )
        # Only on request: an open dashboard page repeats its forecast.
        searches = event == "drain" and call.flag("search")
        return call.json(await self._forecast(event, node, searches=searches))

    async def _forecast(self, event: str, node: Node, *, searches: bool) -> HostForecast:
        today = await asyncio.to_thread(tables_of, self._view.objects())
        now, ids = self._backend.clock.now(), self._backend.operations.ids
        found = await asyncio.to_thread(_FORECASTS[event], today, node, now, ids)
        found = await self._images().applied_to(found, node, stays_up=event == "drain")
        if searches:
            lost = await node_data_risks(self._view, node.id, self._backend.ask_agent)
            found = replace(found, risks=(*found.risks, *lost))
        return replace(found, risks=with_ids(self._backend.operations, found.risks))

    def _images(self) -> ImageForecast:
        backend, operations = self._backend, self._backend.operations
        login_of = partial(task_login, self._view, operations.sealer)
        return ImageForecast(
            self._view, backend.image_hosts, backend.ask_agent, operations.me, login_of
        )

    @handles(shoal_routes.NODE_LABEL_FORECAST)
    async def label_forecast(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(NodeLabels)
        node = await self._node(call)
        warnings = tuple(label_warnings(self._view, node, wanted.labels))
        shown = confirmations(self._backend.operations, warnings)
        return call.json(LabelForecast(warnings=warnings, confirmations=shown))

    @handles(shoal_routes.NODE_SET_AVAILABILITY)
    async def availability(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(AvailabilityChange)
        node = await self._node(call)
        drains = wanted.availability == Availability.DRAIN != node.spec.availability
        lost: Sequence[RiskyChange] = ()
        if drains:
            lost = await node_data_risks(self._view, node.id, self._backend.ask_agent)
            node = await self._node(call)  # the search takes time

        def check(present: Node) -> None:
            if drains:
                risks = (*drain_risks(self._view, present), *lost)
                require_query_consent(self._backend.operations, call, risks)

        spec = replace(node.spec, availability=wanted.availability)
        await self._nodes.update(node.id, spec, node.version, check)
        return call.empty(204)

    @handles(shoal_routes.NODE_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        node = self._absent_node(call)
        check_data = await require_removal_consent(self._backend, call, [node])

        def check() -> None:
            self._absent_node(call)  # it may have returned meanwhile
            check_data()

        node = await self._node(call)
        if node.spec.role == NodeRole.MANAGER:
            spec = replace(node.spec, role=NodeRole.WORKER.value)
            await self._nodes.update(node.id, spec, node.version, lambda _: check())
        await self._nodes.remove(node.id, force=True, check=check)
        return call.empty(204)

    def _absent_node(self, call: Call) -> Node:
        node = find_node(self._view, call.parts["id"])
        if node.is_connected and not node.left:
            raise Conflict(
                f"node {node.name} is up: `shoal node rm {quote(node.name)}` moves its tasks,"
                " and then removes it; the cluster loses its volumes"
            )
        return node

    @handles(shoal_routes.NODE_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        node, freed = await self._node(call), 0
        for target in _PRUNES:
            status, body = await self._ask(node, "POST", target)
            if status != 200:
                return call.json_bytes(body, status)
            freed += msgspec.json.decode(body, type=Pruned).space_reclaimed
        return call.json(Pruned(space_reclaimed=freed))

    @handles(shoal_routes.NODE_REMOVE_ITEM)
    async def remove_item(self, call: Call) -> web.StreamResponse:
        if (kind := call.parts["kind"]) not in LISTS:
            raise NotFound(f"nodes have no {kind}, only {', '.join(LISTS)}")
        node = await self._node(call)
        name = call.parts["name"]
        is_image_id = kind == "images" and name.startswith("sha256:")
        # Removing an image with several tags by id needs force, which would also delete the
        # last copy of an image that a service needs.
        for reference in [*(await self._tags(node, name) if is_image_id else [])[1:], name]:
            status, body = await self._ask(node, "DELETE", build_target(f"/{kind}", reference))
            if status >= 400:
                return call.json_bytes(body, status)
        if kind == "volumes":
            await await_removal_report(self._view, node.id, name)
        return call.empty(204)

    async def _tags(self, node: Node, image: str) -> list[str]:
        _, body = await self._ask(node, "GET", build_target("/images", image, "json"))
        return list(msgspec.json.decode(body).get("RepoTags") or ())

    @handles(shoal_routes.INVENTORY)
    async def inventory(self, call: Call) -> web.StreamResponse:
        if (kind := call.parts["kind"]) not in inventory.KINDS:
            raise NotFound(
                f"there is no inventory of {kind}, only of {', '.join(inventory.KINDS)}"
            )
        is_current = await self._backend.catch_up(call)
        found = await read_inventory(
            self._view,
            self._backend.agents,
            kind,
            sizes=call.flag("size"),
            of_silent_nodes=call.flag("all"),
        )
        visible = visible_inventory(self._view, kind, found)
        return call.json(visible if is_current else _last_known(visible))

    @handles(shoal_routes.STANDALONE_CONTAINERS)
    async def containers(self, call: Call) -> web.StreamResponse:
        return call.json(await read_containers(self._view, self._backend.agents))

    async def _ask(self, node: Node, method: str, target: str) -> tuple[int, bytes]:
        return await ask_node(self._backend.agents, node, method, target)


def _last_known(found: Inventory) -> Inventory:
    items = tuple(
        replace(item, replication=item.replication and without_quorum(item.replication))
        for item in found.items
    )
    return Inventory(items=items, notices=(_NO_QUORUM, *found.notices))

"""`/nodes`: HTTP handlers over `manager.cluster_objects.nodes`."""

from collections.abc import Iterable, Mapping

from aiohttp import web
from msgspec import field
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.api.engine.json_cache import JSONCache
from manager.api.engine.services import version_of
from manager.api.engine.wire.envelope import Json
from manager.api.engine.wire.nodes import node_json
from manager.apps.services.drain_risks import drain_risks
from manager.cluster_objects.cluster import TLSInfo, node_tls
from manager.cluster_objects.list_filters import NODE_FILTERS, list_nodes
from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.networks import route_conflicts_of
from manager.state.app_policies.restarting_nodes import is_overdue, restarting_nodes
from manager.state.view import View, contact_address_of, mesh_of
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.formats.addresses import host_and_port
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.ids import NodeID
from shoal.model.objects import Cluster, Network, Node
from shoal.model.spec.node import NodeSpec
from shoal.model.states import Availability, NodeState
from shoal.model.subnet_conflicts import RouteConflicts

_Context = tuple[Cluster | None, NodeID | None, RouteConflicts, frozenset[NodeID]]
"""Data needed to render a node: the cluster, its leader, host route conflicts, and the nodes
whose restart is overdue. Clients must not count on those, as for the quorum.
"""


class NodeUpdate(SwarmJSON, frozen=True, kw_only=True):
    """The body of a node update.

    `role` has no default, as `NodeSpec`'s would demote managers.
    """

    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    role: str = ""
    availability: str = ""


class NodeHandlers:
    """The handlers of nodes."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._listed = JSONCache(backend.operations.memory, _node_with_context)
        self._nodes_and_networks: tuple[Iterable[Node], Iterable[Network]] = ((), ())
        self._route_conflicts = RouteConflicts({})

    @handles(docker_routes.NODE_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        filters = call.filters(NODE_FILTERS)
        view = (await self._backend.read(call)).memory
        context = self._context(view)
        listed = ((node, context) for node in list_nodes(view, filters))
        return await call.json_list(self._listed.encoded(listed))

    @handles(docker_routes.NODE_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        node = find_node(view, call.parts["id"])
        return call.json(
            _node_with_context(_with_join_address(view, node), self._context(view))
        )

    def _context(self, view: View) -> _Context:
        """Return the cluster-wide data needed to render a node as JSON.

        The route conflicts are computed again only after a change of nodes or networks.
        """
        nodes_and_networks = view.nodes(), view.networks()
        if any(
            now is not then
            for now, then in zip(nodes_and_networks, self._nodes_and_networks, strict=True)
        ):
            self._nodes_and_networks, self._route_conflicts = (
                nodes_and_networks,
                route_conflicts_of(view),
            )
        overdue = frozenset(n.id for n in restarting_nodes(view) if is_overdue(view, n))
        return view.cluster(), self._backend.leader(), self._route_conflicts, overdue

    @handles(docker_routes.NODE_UPDATE)
    async def update(self, call: Call) -> web.StreamResponse:
        body = await call.body(NodeUpdate)
        spec = NodeSpec(
            name=body.name,
            labels=body.labels,
            role=body.role,
            availability=body.availability,
        )
        nodes = self._backend.operations.nodes
        version, warnings = version_of(call), []
        if body.availability.lower() == Availability.DRAIN:
            view = (await self._backend.read(call)).memory
            risks = drain_risks(view, find_node(view, call.parts["id"]))
            warnings = [risk.message for risk in risks]
        if call.texts("confirmed"):  # Docker's clients send none, and are not stopped
            await self._require_shown_labels(call, spec)
        await nodes.update(call.parts["id"], spec, version)
        return call.json({"Warnings": warnings}) if warnings else call.empty(200)

    async def _require_shown_labels(self, call: Call, spec: NodeSpec) -> None:
        await import_in_thread("manager.api.live.label_forecast")
        await import_in_thread("manager.api.query_consent")
        from manager.api.live.label_forecast import label_warnings
        from manager.api.query_consent import require_shown

        operations = await self._backend.read(call)
        node = find_node(operations.memory, call.parts["id"])
        require_shown(operations, call, label_warnings(operations.memory, node, spec.labels))

    @handles(docker_routes.NODE_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        if call.texts("confirmed"):  # Docker's clients send none, and are not stopped
            await self._remove_with_consent(call)
        else:
            nodes = self._backend.operations.nodes
            await nodes.remove(call.parts["id"], force=call.flag("force"))
        return call.empty(200)

    async def _remove_with_consent(self, call: Call) -> None:
        await import_in_thread("manager.api.live.node_removal")
        from manager.api.live.node_removal import leaving_nodes, require_removal_consent

        operations = await self._backend.read(call)
        leaving = leaving_nodes(operations.memory, call)
        check = await require_removal_consent(self._backend, call, leaving)
        ids = (node.id for node in leaving)
        await operations.nodes.remove(*ids, force=call.flag("force"), check=check)


def _with_join_address(view: View, node: Node) -> Node:
    """Give a manager its address outside the mesh while hosts can join there.

    `docker swarm join-token` prints the address that it finds by inspecting the manager.
    """
    mesh = mesh_of(view)
    if mesh is None or not mesh.is_join_port_open or node.manager is None:
        return node
    port = int(node.manager.addr.rpartition(":")[2])
    outside = host_and_port(contact_address_of(view, node), port)
    return replace(node, manager=replace(node.manager, addr=outside))


def _node_with_context(node: Node, context: _Context) -> Json:
    cluster, leader, route_conflicts, overdue = context
    if node.id in overdue:
        node = replace(node, state=NodeState.DISCONNECTED, message="Shoal is restarting")
    tls_info = node_tls(cluster, node) if cluster is not None else TLSInfo()
    return node_json(node, leader, tls_info, route_conflicts)

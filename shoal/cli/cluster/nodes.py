"""Reads a cluster's nodes, changes their roles, and waits for the effect."""

from collections.abc import Mapping

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.follower import wait_while
from shoal.cli.consent import Confirmed
from shoal.common.error_text import printable
from shoal.model.api.packages import ARCHITECTURES
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import NotFound
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.mesh import MeshTopology
from shoal.model.nodes.plugins import short_name
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.task import Platform

_SETTLE_SECONDS = 180


class ObjectVersion(SwarmJSON, frozen=True, kw_only=True):
    """The version that an update of an object has to name."""

    index: int = 0


class _Plugin(SwarmJSON, frozen=True, kw_only=True):
    type: str = ""
    name: str = ""


class _Engine(SwarmJSON, frozen=True, kw_only=True):
    plugins: tuple[_Plugin, ...] = ()


class _Description(SwarmJSON, frozen=True, kw_only=True):
    hostname: str = ""
    platform: Platform = Platform()
    engine: _Engine = _Engine()


class _Status(SwarmJSON, frozen=True, kw_only=True):
    state: str = ""


class _ManagerStatus(SwarmJSON, frozen=True, kw_only=True):
    reachability: str = ""
    leader: bool = False


class Node(SwarmJSON, frozen=True, kw_only=True):
    """A node as `docker node inspect` shows it."""

    id: str
    version: ObjectVersion = ObjectVersion()
    spec: NodeSpec = NodeSpec()
    description: _Description = _Description()
    status: _Status = _Status()
    manager_status: _ManagerStatus | None = None

    @property
    def name(self) -> str:
        return printable(self.description.hostname or self.id)

    @property
    def architecture(self) -> str:
        """As images name it; empty if it is unknown."""
        machine = self.description.platform.architecture
        return next((name for name in ARCHITECTURES if ARCHITECTURES[name] == machine), "")

    @property
    def is_manager(self) -> bool:
        return self.spec.role == "manager"

    @property
    def is_ready(self) -> bool:
        return self.status.state == "ready"

    @property
    def is_down(self) -> bool:
        return self.status.state == "down"

    @property
    def has_its_role(self) -> bool:
        """Whether it has joined or left the managers, as its spec asks."""
        if self.manager_status is None:
            return not self.is_manager
        return self.is_manager and self.manager_status.reachability == "reachable"

    def has_plugin(self, kind: str, name: str) -> bool:
        return any(
            (plugin.type, short_name(plugin.name)) == (kind, short_name(name))
            for plugin in self.description.engine.plugins
        )


async def list_nodes(cluster: Client) -> list[Node]:
    return await cluster.get(docker_routes.NODE_LIST.path(), list[Node])


async def inspect_node(cluster: Client, name_or_id: str) -> Node:
    return await cluster.get(docker_routes.NODE_INSPECT.path(id=name_or_id), Node)


async def mesh_topology(cluster: Client) -> MeshTopology | None:
    """Return None if the cluster has no mesh."""
    try:
        return await cluster.get(shoal_routes.MESH_TOPOLOGY.path(), MeshTopology)
    except NotFound:
        return None


async def set_role(cluster: Client, node_id: str, role: str) -> None:
    node = await inspect_node(cluster, node_id)
    if node.spec.role != role:
        await _update(cluster, node, replace(node.spec, role=role))


async def set_labels(
    cluster: Client, node: Node, labels: Mapping[str, str], confirmed: Confirmed = ()
) -> None:
    """Replace all labels. It fails if the node's spec was changed since `node` was read."""
    await _update(cluster, node, replace(node.spec, labels=labels), confirmed)


async def _update(
    cluster: Client, node: Node, spec: NodeSpec, confirmed: Confirmed = ()
) -> None:
    query = [("version", str(node.version.index)), *confirmed]
    await cluster.send(
        "POST", docker_routes.NODE_UPDATE.path(id=node.id), body=spec, query=query
    )


async def wait_for_role(cluster: Client, node_id: str, *, must_be_ready: bool = True) -> None:
    """Wait until a node is a working manager or a worker, as its spec asks."""

    async def obstacle() -> str:
        node = await inspect_node(cluster, node_id)
        if must_be_ready and not node.is_ready:
            return f"node {node.name} is {node.status.state}"
        return "" if node.has_its_role else f"node {node.name} is not a {node.spec.role} yet"

    remedy = "Run `shoal doctor` on that host, and then this command again."
    await wait_while(obstacle, _SETTLE_SECONDS, remedy)

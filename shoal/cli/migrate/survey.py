"""The connections of an import, and the cluster state that it reads for planning."""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec import Struct, field

from shoal.cli.client.api import Client
from shoal.cli.migrate.inventory import Inventory, Labelled, Node, read, read_inventory
from shoal.cli.migrate.progress import with_job_labels
from shoal.model.api.routes.shoal_routes import MESH_TOPOLOGY
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.nodes.public_addresses import known_addresses


class Volume(Labelled, frozen=True, kw_only=True):
    """A volume of a Docker Engine."""

    name: str
    driver: str = "local"
    options: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_directory(self) -> bool:
        """Whether Docker stores the files itself, rather than mounting a device."""
        return self.driver == "local" and not self.options.get("device")


class _Volumes(SwarmJSON, frozen=True, kw_only=True):
    volumes: tuple[Volume, ...] = ()


class MountPoint(SwarmJSON, frozen=True, kw_only=True):
    """A container mount. Only volume mounts have a name."""

    name: str = ""
    destination: str = ""


class _NetworkSettings(SwarmJSON, frozen=True, kw_only=True):
    networks: Mapping[str, object] = field(default_factory=dict)


class Container(Labelled, frozen=True, kw_only=True):
    """A container of a Docker Engine."""

    id: str
    names: tuple[str, ...] = ()
    image_id: str = ""
    state: str = ""
    mounts: tuple[MountPoint, ...] = ()
    network_settings: _NetworkSettings = _NetworkSettings()

    @property
    def name(self) -> str:
        return self.names[0].lstrip("/") if self.names else self.id

    @property
    def service(self) -> str:
        return self.labels.get("com.docker.swarm.service.name", "")

    @property
    def is_live(self) -> bool:
        return self.state in ("running", "paused", "restarting")

    def uses(self, volume: str) -> bool:
        return any(mount.name == volume for mount in self.mounts)


class Engine(Struct, frozen=True, kw_only=True):
    """The volumes and containers of one node's Docker Engine."""

    volumes: Mapping[str, Volume] = {}
    containers: Sequence[Container] = ()


class Survey(Struct, frozen=True, kw_only=True):
    """The state of both clusters.

    `engines` and `successors` (the matching Shoal nodes) are keyed by Swarm node ID.
    """

    swarm: Inventory
    shoal: Inventory
    engines: Mapping[str, Engine]
    successors: Mapping[str, Node]


class Clusters(Struct, frozen=True, kw_only=True):
    """Clients for both clusters' managers and each Swarm node; `renamed` holds `--node`."""

    swarm: Client
    shoal: Client
    engines: Mapping[str, Client]
    renamed: Mapping[str, str]

    async def survey(self) -> Survey:
        swarm = await read_inventory(self.swarm)
        shoal = await read_inventory(self.shoal)
        return Survey(
            swarm=with_job_labels(swarm),
            shoal=shoal,
            engines={node: await read_engine(client) for node, client in self.engines.items()},
            successors=successors(swarm, shoal, self.renamed, await self._mesh_peers()),
        )

    async def _mesh_peers(self) -> Sequence[MeshPeer]:
        try:
            return (await self.shoal.get(MESH_TOPOLOGY.path(), MeshTopology)).peers
        except NotFound, PermissionDenied:  # no mesh, or no admin: names still match
            return ()


async def read_volumes(client: Client) -> dict[str, Volume]:
    return {
        volume.name: volume for volume in (await read(client, "/volumes", _Volumes)).volumes
    }


async def read_engine(client: Client) -> Engine:
    return Engine(
        volumes=await read_volumes(client),
        containers=await read(client, "/containers/json", list[Container], {"all": "1"}),
    )


def successors(
    swarm: Inventory,
    shoal: Inventory,
    renamed: Mapping[str, str],
    peers: Sequence[MeshPeer] = (),
) -> dict[str, Node]:
    """Map Swarm nodes to Shoal nodes by `--node`, name, IP address, or as the only nodes."""
    new = sorted(shoal.nodes.values(), key=lambda node: node.is_ready)
    by_name = {node.name: node for node in new}
    by_address = {node.status.addr: node for node in new} | _by_host_address(shoal, peers)
    for cluster, known, given in (
        ("the Swarm", {node.name for node in swarm.nodes.values()}, set(renamed)),
        ("Shoal", set(by_name), set(renamed.values())),
    ):
        if unknown := given - known:
            raise InvalidArgument(
                f"--node: {cluster} has no node {min(unknown)}, only {', '.join(sorted(known))}"
            )
    only = new[0] if len(new) == len(swarm.nodes) == 1 else None
    found = {
        old.id: by_name.get(renamed.get(old.name, old.name))
        or by_address.get(old.status.addr, only)
        for old in swarm.nodes.values()
    }
    return {old: node for old, node in found.items() if node is not None}


def _by_host_address(shoal: Inventory, peers: Sequence[MeshPeer]) -> dict[str, Node]:
    """Map the addresses of a mesh's hosts to their nodes, except those that hosts share."""
    owners = Counter(address for peer in peers for address in known_addresses(peer))
    return {
        address: shoal.nodes[peer.node_id]
        for peer in peers
        for address in known_addresses(peer)
        if owners[address] == 1 and peer.node_id in shoal.nodes
    }

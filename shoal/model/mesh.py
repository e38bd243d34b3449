"""The WireGuard mesh under a cluster: its members, and what each host knows of them. Pure.

Managers store `MeshSettings` and one `MeshMember` for each host. Every host receives the same
`MeshTopology` and keeps it on disk, so that it reaches its peers before there is a quorum.
An endpoint is `IP:PORT`, `[IPv6]:PORT` or `NAME:PORT`. `docs/design/mesh.md` has the design.
"""

from ipaddress import ip_address, ip_network

from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

DEFAULT_MESH_PORT = 51822
MESH_MTU = 1360
"""The same on every host. Outer packets then have 1420 bytes, or 1440 over IPv6."""
MESH_PREFIX_LENGTH = 22
FIRST_RELAY_PORT = 52000
MESH_SETTINGS = "settings"


class MeshPeer(FullJSON, frozen=True, kw_only=True):
    """One host of the mesh.

    Attributes:
        address: its IP address inside the mesh, which is also its node's address.
        name: its hostname.
        node_id: empty until the host has joined the cluster.
        port: the UDP port on which its WireGuard device listens.
        allows_relay: false if its owner does not want it to relay for other hosts.
        given_endpoints: from `--endpoint`, and the address that ssh connected to.
        own_addresses: the IP addresses of its interfaces, public or private.
        seen_endpoints: the endpoints from which other hosts receive its packets.
        direct_peers: mesh addresses of the hosts that it reaches without a relay.
    """

    address: str
    public_key: str
    name: str = ""
    node_id: str = ""
    is_manager: bool = False
    port: int = DEFAULT_MESH_PORT
    allows_relay: bool = True
    given_endpoints: tuple[str, ...] = ()
    own_addresses: tuple[str, ...] = ()
    seen_endpoints: tuple[str, ...] = ()
    direct_peers: tuple[str, ...] = ()

    def has_direct_path(self, other: MeshPeer) -> bool:
        """Whether either host has reported a direct path to the other."""
        return other.address in self.direct_peers or self.address in other.direct_peers


class MeshTopology(FullJSON, frozen=True, kw_only=True):
    """The whole mesh, with the peers sorted by address. It includes the host that has it.

    Attributes:
        is_join_port_open: managers accept `docker swarm join` from outside the mesh.
    """

    subnet: str
    peers: tuple[MeshPeer, ...] = ()
    is_join_port_open: bool = False


class SeenEndpoint(FullJSON, frozen=True, kw_only=True):
    """A working direct path: the peer's mesh address, and where its packets come from."""

    peer: str
    endpoint: str


class MeshReport(FullJSON, frozen=True, kw_only=True):
    """What an agent reports about its host. It changes rarely, because managers store it."""

    own_addresses: tuple[str, ...] = ()
    seen: tuple[SeenEndpoint, ...] = ()


class MeshSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Exists, under the name `settings`, only in a cluster that has a mesh."""

    table = "mesh"

    subnet: str
    is_join_port_open: bool = False


class MeshMember(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A host of the mesh, keyed by its mesh address.

    Attributes:
        node_id: empty until the host has joined. If that node is gone, the host was removed;
            managers keep its key a little longer, so that they can still tell it.
        own_addresses: as of its admission; its node's `NodeMeshReport` replaces them.
    """

    table = "mesh-member"

    address: str
    public_key: str
    name: str = ""
    node_id: str = ""
    port: int = DEFAULT_MESH_PORT
    allows_relay: bool = True
    given_endpoints: tuple[str, ...] = ()
    own_addresses: tuple[str, ...] = ()


class NodeMeshReport(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node's last report, keyed by its id. Only its own session writes it."""

    table = "mesh-report"

    report: MeshReport


def relay_port(subnet: str, address: str) -> int:
    """Return the UDP port, inside the mesh, on which every relay forwards to this host.

    >>> relay_port("10.63.0.0/22", "10.63.1.4")
    52260
    """
    return FIRST_RELAY_PORT + int(ip_address(address)) - int(ip_network(subnet).network_address)

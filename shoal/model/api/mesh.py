"""Requests and responses of the mesh routes. `shoal_routes` declares them.

A host joins in four steps, each of which can be repeated:

    new host  POST MESH_HOST_PREPARE   MeshHostOptions -> MeshCandidate
    manager   POST MESH_MEMBER_ADD     MeshCandidate   -> MeshMembership
    new host  PUT  MESH_HOST_APPLY     MeshMembership  -> HostMesh
    new host  POST /swarm/join, with mesh addresses as AdvertiseAddr and RemoteAddrs

The first host gets a membership that names only itself, and then `POST /swarm/init`.
"""

from typing import Literal

from shoal.model.formats.json_names import FullJSON
from shoal.model.mesh import DEFAULT_MESH_PORT, MeshPeer, MeshTopology

PathKind = Literal["direct", "relayed", "none"]


class MeshHostOptions(FullJSON, frozen=True, kw_only=True):
    """The owner's choices for one host; `MeshPeer` explains them."""

    port: int = DEFAULT_MESH_PORT
    allows_relay: bool = True
    given_endpoints: tuple[str, ...] = ()


class MeshCandidate(FullJSON, frozen=True, kw_only=True):
    """A host that has a key and wants a mesh address.

    Attributes:
        routes: the subnets that it reaches by itself, which the mesh must not overlap.
    """

    public_key: str
    name: str
    options: MeshHostOptions = MeshHostOptions()
    own_addresses: tuple[str, ...] = ()
    routes: tuple[str, ...] = ()

    def as_peer(self, address: str) -> MeshPeer:
        """Return this host's entry in a topology."""
        return MeshPeer(
            address=address,
            public_key=self.public_key,
            name=self.name,
            port=self.options.port,
            allows_relay=self.options.allows_relay,
            given_endpoints=self.options.given_endpoints,
            own_addresses=self.own_addresses,
        )


class MeshMembership(FullJSON, frozen=True, kw_only=True):
    """A host's mesh address, and its peers."""

    address: str
    topology: MeshTopology

    @property
    def own_peer(self) -> MeshPeer:
        """The host's own entry; `check_membership` makes sure that there is one."""
        return next(peer for peer in self.topology.peers if peer.address == self.address)


class JoinPort(FullJSON, frozen=True, kw_only=True):
    """Whether hosts outside the mesh can join with `docker swarm join` and a token."""

    is_open: bool


class MeshPath(FullJSON, frozen=True, kw_only=True):
    """The path from one host to a peer.

    Attributes:
        peer: the peer's mesh address.
        kind: `none` while the peer does not respond.
        endpoint: of a direct path.
        relay: the mesh address of a relayed path's relay.
        round_trip_seconds: None if it is not known.
        mtu: the largest packet that was found to pass inside the mesh; 0 if not measured.
        tried: the direct endpoints that did not respond.
    """

    peer: str
    kind: PathKind
    endpoint: str = ""
    relay: str = ""
    round_trip_seconds: float | None = None
    mtu: int = 0
    tried: tuple[str, ...] = ()


class HostMesh(FullJSON, frozen=True, kw_only=True):
    """The mesh as one host sees it.

    Attributes:
        is_userspace: the device is run by `wireguard-go`, because the kernel has no WireGuard.
        error: why the device does not work, with the remedy.
    """

    membership: MeshMembership
    public_key: str
    device: str
    is_userspace: bool = False
    paths: tuple[MeshPath, ...] = ()
    error: str = ""


class MemberStatus(FullJSON, frozen=True, kw_only=True):
    """A host and its paths.

    Attributes:
        error: why its agent did not report paths, or its `HostMesh.error`.
        is_silent: its agent did not respond, so `error` is not about its device.
    """

    peer: MeshPeer
    paths: tuple[MeshPath, ...] = ()
    error: str = ""
    is_silent: bool = False
    is_userspace: bool = False


class MeshStatus(FullJSON, frozen=True, kw_only=True):
    """The paths of all hosts. A cluster without a mesh has no subnet and no members."""

    subnet: str = ""
    members: tuple[MemberStatus, ...] = ()

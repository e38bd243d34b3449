"""Builds the status of a mesh from a few hosts and the paths that differ from `direct`."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from shoal.model.api.mesh import MemberStatus, MeshPath, MeshStatus
from shoal.model.mesh import MESH_MTU, MeshPeer


def server(name: str, number: int, **fields) -> MeshPeer:
    """A host with a public IPv4 address on its interface."""
    peer = MeshPeer(
        address=f"10.63.0.{number}",
        public_key=f"key-{name}",
        name=name,
        node_id=f"id-{name}",
        own_addresses=(f"203.0.113.{number}",),
    )
    return replace(peer, **fields)


def at_home(name: str, number: int, **fields) -> MeshPeer:
    """A host behind NAT. All have the same private address."""
    seen = (f"198.51.100.{number}:40000",)
    peer = server(name, number, own_addresses=("192.168.1.2",), seen_endpoints=seen)
    return replace(peer, **fields)


def mesh_status(
    peers: Sequence[MeshPeer],
    paths: Mapping[str, str | int] | None = None,
    *,
    silent: str = "",
) -> MeshStatus:
    """`paths` maps `"a b"` to `none`, `via NAME`, or the MTU of a direct path."""
    addresses = {peer.name: peer.address for peer in peers}
    given = {frozenset(pair.split()): how for pair, how in (paths or {}).items()}

    def path(source: MeshPeer, target: MeshPeer) -> MeshPath:
        how = given.get(frozenset((source.name, target.name)), MESH_MTU)
        tried = tuple(f"{ip}:{target.port}" for ip in target.own_addresses)
        if how == "none":
            return MeshPath(peer=target.address, kind="none", tried=tried)
        working = MeshPath(peer=target.address, kind="direct", round_trip_seconds=0.012)
        if isinstance(how, int):
            return replace(working, mtu=how)
        _, relay, *mtu = how.split()
        size = int(mtu[0]) if mtu else MESH_MTU
        return replace(working, kind="relayed", relay=addresses[relay], mtu=size, tried=tried)

    members = (
        MemberStatus(peer=peer, is_silent=True, error="the node is down")
        if peer.name in silent.split()
        else MemberStatus(peer=peer, paths=tuple(path(peer, p) for p in peers if p != peer))
        for peer in peers
    )
    return MeshStatus(subnet="10.63.0.0/22", members=tuple(members))


def with_member(status: MeshStatus, name: str, **fields) -> MeshStatus:
    members = (replace(m, **fields) if m.peer.name == name else m for m in status.members)
    return replace(status, members=tuple(members))

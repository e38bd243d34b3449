"""Merges what both ends report about a path into one row for each pair of hosts."""

from collections.abc import Iterable, Sequence

from msgspec import Struct

from shoal.model.api.mesh import HostMesh, MemberStatus, MeshPath, MeshStatus, PathKind
from shoal.model.mesh import MESH_MTU, MeshPeer

FEW_PAIRS = 28
"""Commands list every pair up to this many, which eight hosts have."""
_BEST_FIRST: tuple[PathKind, ...] = ("direct", "relayed", "none")


class Pair(Struct, frozen=True, kw_only=True):
    """The path between two hosts.

    Attributes:
        relay: the name of a relayed path's relay.
        mtu: the smaller of what both ends measured; 0 if neither did.
        direct_failed: an end has tried a direct endpoint in vain.
    """

    first: MeshPeer
    second: MeshPeer
    kind: PathKind
    relay: str = ""
    round_trip_seconds: float | None = None
    mtu: int = 0
    direct_failed: bool = False

    @property
    def ends(self) -> tuple[MeshPeer, MeshPeer]:
        return self.first, self.second

    @property
    def has_mtu_hole(self) -> bool:
        return 0 < self.mtu < MESH_MTU

    def includes(self, host: MeshPeer) -> bool:
        return host.address in (self.first.address, self.second.address)

    def other(self, host: MeshPeer) -> MeshPeer:
        return self.second if host.address == self.first.address else self.first


def name_of_peer(peer: MeshPeer) -> str:
    return peer.name or peer.address


def route_text(kind: PathKind, relay: str) -> str:
    """Name the kind of a path, with its relay."""
    if kind == "relayed" and relay:
        return f"relayed via {relay}"
    return "no path" if kind == "none" else kind


def round_trip_text(seconds: float) -> str:
    """Format a round trip time.

    >>> round_trip_text(0.00042), round_trip_text(0.0816)
    ('0.4 ms', '82 ms')
    """
    return f"{seconds * 1000:.{1 if seconds < 0.01 else 0}f} ms"


def status_of_host(host: HostMesh) -> MeshStatus:
    """Return the mesh as far as one host knows it: only its own member has paths."""
    topology = host.membership.topology
    members = (
        MemberStatus(
            peer=peer, paths=host.paths, error=host.error, is_userspace=host.is_userspace
        )
        if peer.address == host.membership.address
        else MemberStatus(peer=peer, is_silent=True)
        for peer in topology.peers
    )
    return MeshStatus(subnet=topology.subnet, members=tuple(members))


def pairs_of(members: Sequence[MemberStatus]) -> list[Pair]:
    """Return the pairs of which at least one end reports a path, in the members' order."""
    places = {member.peer.address: place for place, member in enumerate(members)}
    names = {member.peer.address: name_of_peer(member.peer) for member in members}
    reports: dict[tuple[int, int], list[MeshPath]] = {}
    for place, member in enumerate(members):
        for path in member.paths:
            if (other := places.get(path.peer, place)) != place:
                reports.setdefault((min(place, other), max(place, other)), []).append(path)
    pairs = []
    for (first, second), paths in sorted(reports.items()):
        best = _best(paths)
        pairs.append(
            Pair(
                first=members[first].peer,
                second=members[second].peer,
                kind=best.kind,
                relay=names.get(best.relay, best.relay),
                round_trip_seconds=best.round_trip_seconds,
                mtu=min((p.mtu for p in paths if p.mtu and p.kind == best.kind), default=0),
                direct_failed=any(path.tried for path in paths),
            )
        )
    return pairs


def _best(paths: Iterable[MeshPath]) -> MeshPath:
    """Prefer the better report: an agent that has just started knows of no path yet."""
    return min(paths, key=lambda p: (_BEST_FIRST.index(p.kind), p.round_trip_seconds is None))

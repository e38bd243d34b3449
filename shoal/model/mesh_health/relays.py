"""Finds relays that no other host could replace."""

from collections.abc import Iterator, Mapping, Sequence

from shoal.model.mesh import MeshPeer
from shoal.model.mesh_health.findings import (
    FindingKind,
    FindingLevel,
    MeshFinding,
    listed_pairs,
    names_of,
)
from shoal.model.mesh_health.pairs import Pair, name_of_peer

_Neighbors = Mapping[str, set[str]]


def relay_findings(peers: Sequence[MeshPeer], pairs: Sequence[Pair]) -> Iterator[MeshFinding]:
    """Warn of each host that is the only possible relay of a pair."""
    direct = _direct_neighbors(peers, pairs)
    relays = {peer.address for peer in peers if peer.allows_relay}
    dependent: dict[str, list[Pair]] = {}
    for pair in pairs:
        if pair.kind == "relayed":
            shared = direct[pair.first.address] & direct[pair.second.address] & relays
            if len(shared) == 1:
                dependent.setdefault(shared.pop(), []).append(pair)
    managers = {peer.address for peer in peers if peer.is_manager}
    for relay in peers:
        if cut_off := dependent.get(relay.address):
            splits = _splits_quorum(relay.address, managers, direct, relays)
            yield _finding(relay, cut_off, splits_quorum=splits)


def unrelayed_pairs(
    peers: Sequence[MeshPeer], pairs: Sequence[Pair]
) -> dict[Pair, list[MeshPeer]]:
    """Return the pairs that have no path although relays reach both ends, with those relays."""
    direct = _direct_neighbors(peers, pairs)
    found = {}
    for pair in pairs:
        if pair.kind == "none":
            shared = direct[pair.first.address] & direct[pair.second.address]
            if relays := [p for p in peers if p.allows_relay and p.address in shared]:
                found[pair] = relays
    return found


def _direct_neighbors(peers: Sequence[MeshPeer], pairs: Sequence[Pair]) -> _Neighbors:
    """Combine the stored direct paths with the reported ones, which are more recent."""
    direct: dict[str, set[str]] = {peer.address: set() for peer in peers}
    for peer in peers:
        for other in direct.keys() & peer.direct_peers:
            direct[peer.address].add(other)
            direct[other].add(peer.address)
    for pair in pairs:
        change = set.add if pair.kind == "direct" else set.discard
        change(direct[pair.first.address], pair.second.address)
        change(direct[pair.second.address], pair.first.address)
    return direct


def _splits_quorum(lost: str, managers: set[str], direct: _Neighbors, relays: set[str]) -> bool:
    """Whether enough managers would survive this host, but none would reach a majority."""
    left, needed = managers - {lost}, len(managers) // 2 + 1

    def meet(one: str, other: str) -> bool:
        shared = (direct[one] & direct[other] & relays) - {lost}
        return one == other or other in direct[one] or bool(shared)

    return len(left) >= needed and all(
        sum(meet(one, other) for other in left) < needed for one in left
    )


def _finding(relay: MeshPeer, pairs: Sequence[Pair], *, splits_quorum: bool) -> MeshFinding:
    name = name_of_peer(relay)
    ends = {end.address: end for pair in pairs for end in pair.ends}
    which = listed_pairs(pairs)
    kind, title = FindingKind.SINGLE_RELAY, f"Node {name} is the only relay between {which}"
    effect = "If it fails, they cannot reach each other"
    if splits_quorum:
        kind, title = FindingKind.QUORUM_RELAY, f"The quorum depends on the relay {name}"
        effect = f"It is the only relay between {which}. If it fails, nothing can be changed"
    return MeshFinding(
        kind=kind,
        level=FindingLevel.WARNING,
        address=relay.address,
        hosts=names_of((relay, *ends.values())),
        title=title,
        effect=effect,
        remedy="Add a second host with a public IP address (`shoal node add USER@HOST`), or"
        " make the mesh's UDP port of another node reachable from outside",
    )

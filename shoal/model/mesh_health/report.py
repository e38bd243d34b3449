"""What users see of a mesh. `GET /shoal/v1/mesh/health` returns a `MeshHealth`."""

from shoal.model.api.mesh import MeshStatus, PathKind
from shoal.model.formats.json_names import FullJSON
from shoal.model.mesh_health.diagnosis import diagnose_mesh
from shoal.model.mesh_health.findings import MeshFinding
from shoal.model.mesh_health.pairs import Pair, name_of_peer, pairs_of


class MeshHostRow(FullJSON, frozen=True, kw_only=True):
    """A host, its mesh address, and a summary of its paths.

    Attributes:
        node_id: empty until the host has joined.
        direct: the number of its direct paths; `relayed` and `without_path` count the others.
        relays: the names of the relays of its paths.
        round_trip_seconds: the longest of its paths.
        mtu: the smallest of its paths; 0 if none was measured.
    """

    node_id: str
    name: str
    address: str
    direct: int
    relayed: int
    without_path: int
    relays: tuple[str, ...]
    round_trip_seconds: float | None
    mtu: int


class PathRow(FullJSON, frozen=True, kw_only=True):
    """The path between two hosts. Names may be equal; mesh addresses are unique."""

    names: tuple[str, ...]
    addresses: tuple[str, ...]
    kind: PathKind
    relay: str
    round_trip_seconds: float | None
    mtu: int
    has_mtu_hole: bool


class MeshHealth(FullJSON, frozen=True, kw_only=True):
    """All paths and the findings, the worst first. Without a mesh, all fields are empty."""

    subnet: str = ""
    hosts: tuple[MeshHostRow, ...] = ()
    paths: tuple[PathRow, ...] = ()
    findings: tuple[MeshFinding, ...] = ()


def health_of(status: MeshStatus) -> MeshHealth:
    """Merge and diagnose the hosts' reports."""
    pairs = pairs_of(status.members)
    by_host: dict[str, list[Pair]] = {member.peer.address: [] for member in status.members}
    for pair in pairs:
        for end in pair.ends:
            by_host[end.address].append(pair)
    hosts = (
        MeshHostRow(
            node_id=member.peer.node_id,
            name=name_of_peer(member.peer),
            address=member.peer.address,
            direct=sum(pair.kind == "direct" for pair in own),
            relayed=sum(pair.kind == "relayed" for pair in own),
            without_path=sum(pair.kind == "none" for pair in own),
            relays=tuple(sorted({pair.relay for pair in own if pair.relay})),
            round_trip_seconds=max(
                (pair.round_trip_seconds for pair in own if pair.round_trip_seconds),
                default=None,
            ),
            mtu=min((pair.mtu for pair in own if pair.mtu), default=0),
        )
        for member, own in zip(status.members, by_host.values(), strict=True)
    )
    return MeshHealth(
        subnet=status.subnet,
        hosts=tuple(hosts),
        paths=tuple(map(_path_row, pairs)),
        findings=tuple(diagnose_mesh(status)),
    )


def _path_row(pair: Pair) -> PathRow:
    return PathRow(
        names=tuple(map(name_of_peer, pair.ends)),
        addresses=tuple(end.address for end in pair.ends),
        kind=pair.kind,
        relay=pair.relay,
        round_trip_seconds=pair.round_trip_seconds,
        mtu=pair.mtu,
        has_mtu_hole=pair.has_mtu_hole,
    )

"""`shoal node ls`: the nodes, and the mesh's paths between them. It needs no quorum."""

import argparse
import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.common.line_buffer import LineBuffer
from shoal.model.api.live_state import ClusterRow, NodeRow, StateChange
from shoal.model.api.mesh import MeshStatus
from shoal.model.api.problems import Problem
from shoal.model.api.routes.shoal_routes import LIVE_STATE, MESH_STATUS
from shoal.model.errors import Internal, PermissionDenied, Unavailable
from shoal.model.formats.json_names import FullJSON
from shoal.model.mesh_health.findings import MeshFinding
from shoal.model.mesh_health.pairs import FEW_PAIRS, round_trip_text, route_text
from shoal.model.mesh_health.report import MeshHealth, MeshHostRow, PathRow, health_of
from shoal.model.states import NodeState

_VERSION_SECONDS = 3.0
"""How long to wait for nodes that have not reported their version yet."""
_UNKNOWN = "-"


class NodeOverview(FullJSON, frozen=True, kw_only=True):
    """A cluster's nodes, sorted by name. `mesh` is None if there is none that the user sees."""

    cluster: ClusterRow
    nodes: tuple[NodeRow, ...]
    problems: tuple[Problem, ...] = ()
    mesh: MeshHealth | None = None


def add_commands(commands: Subcommands) -> None:
    listing = add_command(commands, "ls", "list the nodes, and the network paths between them")
    listing.add_argument(
        "--paths", action="store_true", help="list every pair's path, also in a large cluster"
    )
    add_json_argument(listing, "print JSON, with every path")
    set_action(listing, _list)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    overview = await read_overview(client)
    if arguments.json:
        print_json(overview)
    else:
        print_overview(overview, all_paths=arguments.paths)
    return 0


async def read_overview(client: Client) -> NodeOverview:
    """Ask a manager for the nodes, and have the hosts measure their paths."""
    async with asyncio.TaskGroup() as group:
        nodes = group.create_task(_read_nodes(client), name="nodes")
        mesh = group.create_task(_read_mesh(client), name="mesh")
    return msgspec.structs.replace(nodes.result(), mesh=mesh.result())


async def _read_mesh(client: Client) -> MeshHealth | None:
    try:
        status = await client.get(MESH_STATUS.path(), MeshStatus, query={"mtu": "1"})
    except PermissionDenied:  # a user who is limited to apps
        return None
    return health_of(status) if status.subnet else None


async def _read_nodes(client: Client) -> NodeOverview:
    """Follow the live state until all ready nodes have reported their version."""
    cluster, problems, nodes = None, tuple[Problem, ...](), dict[str, NodeRow]()
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(None) as deadline,
            client.stream("GET", LIVE_STATE.path()) as chunks,
        ):
            async for change in _changes(client, chunks):
                cluster = change.cluster or cluster
                problems = problems if change.problems is None else change.problems
                nodes = {} if change.reset else nodes
                nodes |= {node.id: node for node in change.nodes}
                for removed in change.removed:
                    nodes.pop(removed, None)
                if all(n.release or n.state != NodeState.READY for n in nodes.values()):
                    break
                if deadline.when() is None:
                    deadline.reschedule(monotonic() + _VERSION_SECONDS)
    if cluster is None:
        raise Unavailable(f"{client.url} closed the connection before it listed the nodes")
    ordered = sorted(nodes.values(), key=lambda node: (node.name, node.id))
    return NodeOverview(cluster=cluster, nodes=tuple(ordered), problems=problems)


async def _changes(client: Client, chunks: AsyncIterator[bytes]) -> AsyncIterator[StateChange]:
    buffer = LineBuffer()
    async for chunk in chunks:
        for line in buffer.feed(chunk):
            try:
                yield msgspec.json.decode(line, type=StateChange)
            except msgspec.MsgspecError as error:
                raise Internal(f"cannot read the state of {client.url}: {error}") from error


def print_overview(overview: NodeOverview, *, all_paths: bool = False) -> None:
    """Print the nodes; on a mesh also the paths, and what is wrong with them."""
    _print_nodes(overview)
    if not overview.cluster.quorum:
        print("\nThe managers have no quorum: these are the nodes' last known states.")
    if (mesh := overview.mesh) is None:
        return
    if mesh.paths and (all_paths or len(mesh.paths) <= FEW_PAIRS):
        print()
        print_table(("NODE", "PEER", "PATH", "ROUND TRIP", "MTU"), map(_path_row, mesh.paths))
    elif mesh.paths:
        print()
        header = ("NODE", "DIRECT", "RELAYED", "NO PATH", "RELAYS", "MAX ROUND TRIP", "MIN MTU")
        print_table(header, map(_summary_row, sorted(mesh.hosts, key=lambda host: host.name)))
        print(f"\n`shoal node ls --paths` lists all {len(mesh.paths)} pairs.")
    _print_findings(mesh.findings)


def _print_nodes(overview: NodeOverview) -> None:
    header = ["NODE", "ROLE", "STATE", "AVAILABILITY", "VERSION"]
    header += ("PUBLIC IP", "MESH IP") if overview.mesh else ("IP ADDRESS",)
    has_reboots = any(node.reboot for node in overview.nodes)
    header += ("REBOOT",) if has_reboots else ()
    inside = (
        {host.node_id: host.address for host in overview.mesh.hosts} if overview.mesh else {}
    )
    rows = []
    for node in overview.nodes:
        role = "leader" if node.id == overview.cluster.leader else node.role
        addresses: Sequence[str] = (node.address,)
        if overview.mesh:
            addresses = (",".join(node.public_addresses), inside.get(node.id, ""))
        cells = (node.name, role, node.state, node.availability, node.release, *addresses)
        reboot = (node.reboot,) if has_reboots else ()
        rows.append([cell or _UNKNOWN for cell in (*cells, *reboot)])
    print_table(header, rows)


def _path_row(path: PathRow) -> tuple[str, ...]:
    mtu = f"{path.mtu} (too small)" if path.has_mtu_hole else str(path.mtu or _UNKNOWN)
    route = route_text(path.kind, path.relay)
    return (*path.names, route, _round_trip(path.round_trip_seconds), mtu)


def _summary_row(host: MeshHostRow) -> tuple[str, ...]:
    return (
        host.name,
        *map(str, (host.direct, host.relayed, host.without_path)),
        ",".join(host.relays) or _UNKNOWN,
        _round_trip(host.round_trip_seconds),
        str(host.mtu or _UNKNOWN),
    )


def _round_trip(seconds: float | None) -> str:
    return _UNKNOWN if seconds is None else round_trip_text(seconds)


def _print_findings(findings: Iterable[MeshFinding]) -> None:
    for found in findings:
        print()
        print(printable(f"{found.level.capitalize()}: {found.summary}."))
        if found.remedy:
            print(printable(f"  {found.remedy}."))

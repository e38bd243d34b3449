"""`shoal node rm`: shows what would be lost, then demotes, drains and removes nodes."""

import argparse
from collections.abc import Container, Iterator, Mapping, Sequence
from functools import partial
from itertools import combinations
from shlex import quote

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.client.follower import RUN_AGAIN, Follower, on_interrupt, wait_while, write_rest
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, update_cluster
from shoal.cli.cluster.nodes import Node, inspect_node, mesh_topology
from shoal.cli.cluster.role_changes import advise_on_managers, change_role
from shoal.cli.confirmation import add_yes_argument, confirm_warnings
from shoal.cli.node.availability import set_availability
from shoal.cli.node.drain_wait import Task, stop_seconds
from shoal.cli.node.roles import find_nodes, remaining_manager
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.model.api.hosts import OUTDATED, HostForecast, Inventory, InventoryItem
from shoal.model.api.missing_answers import missing_answer
from shoal.model.api.replicated_volumes import CopyState
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.apps.risks import RiskKind
from shoal.model.formats.wording import counted, first_names
from shoal.model.mesh import MeshPeer
from shoal.model.states import Availability

_DRAIN_SECONDS = 600
_NAMED = 8
_STARTING = ("assigned", "accepted", "preparing")
_ALIVE = (*_STARTING, "ready", "starting", "running")
_CAUTIONS = (RiskKind.MIGRATION_ENDED, RiskKind.OUTSIDE_VOLUMES)

Forecasts = Mapping[str, HostForecast]
"""By node ID."""


def add_commands(commands: Subcommands) -> None:
    parser = add_command(commands, "rm", "drain nodes, and remove them from the cluster")
    parser.description = (
        "drain nodes, and remove them from the cluster; apps lose the volumes on those nodes,"
        " which stay on the disks"
    )
    parser.add_argument("nodes", nargs="+", metavar="NODE", help="node name or ID")
    parser.add_argument(
        "-f", "--force", action="store_true", help="do not wait until their tasks have moved"
    )
    add_yes_argument(parser)
    set_action(parser, _remove)


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    nodes = await find_nodes(client, arguments.nodes)
    nodes.sort(key=lambda node: node.is_ready)  # the quorum needs the others
    async with remaining_manager(client, nodes) as cluster:
        cluster_id = (await swarm_state(cluster)).cluster.key
        forecasts = await drain_forecasts(cluster, nodes, searches=True)
        losses = await _losses(cluster, nodes, forecasts)
        cautions = _cautions(forecasts)
        await confirm_warnings([*cautions, *losses], "remove", is_confirmed=arguments.yes)
        for node in nodes:  # first, because the cluster may refuse it
            if node.is_manager or not node.has_its_role:
                print(f"Demoting {node.name}.", flush=True)
                await change_role(cluster, node, "worker")
        await _drain(cluster, nodes, waits=not arguments.force)
        for node in nodes:
            path = docker_routes.NODE_REMOVE.path(id=node.id)
            remove = partial(cluster.send, "DELETE", path, query={"force": "1"})
            await write_rest(remove, f"{node.name} is drained, but may not be removed")
            update_cluster(cluster_id, partial(forget_node, node.id))
            print(f"Removed {node.name}. Its volumes and images stay on its disk.", flush=True)
        if any(node.is_manager for node in nodes):
            await advise_on_managers(cluster)
    return 0


async def drain_forecasts(
    cluster: Client, nodes: Sequence[Node], *, searches: bool = False
) -> Forecasts:
    """Ask what a drain of each node would do. `searches` looks for data outside volumes too."""
    query = {"event": "drain", "search": str(int(searches))}
    return {
        node.id: await cluster.get(
            shoal_routes.NODE_FORECAST.path(id=node.id), HostForecast, query=query
        )
        for node in nodes
    }


async def _losses(cluster: Client, nodes: Sequence[Node], forecasts: Forecasts) -> list[str]:
    """Return what the cluster would lose with these nodes."""
    losses = await lost_data(cluster, nodes, forecasts)
    if topology := await mesh_topology(cluster):
        losses += lost_paths(topology.peers, {node.id for node in nodes})
    return losses


def _cautions(forecasts: Forecasts) -> list[str]:
    """Return the warnings about tasks that may be migrating, or have data outside volumes."""
    risks = (risk for forecast in forecasts.values() for risk in forecast.risks)
    return sorted({risk.message for risk in risks if risk.kind in _CAUTIONS})


async def lost_data(cluster: Client, nodes: Sequence[Node], forecasts: Forecasts) -> list[str]:
    """Return the volumes that are on these nodes, and the services that need them."""
    path = shoal_routes.INVENTORY.path(kind="volumes")
    volumes = await cluster.get(path, Inventory, query={"all": "1"})
    down = {node.id for node in nodes if not node.is_ready}
    silent = {missing.node for missing in map(missing_answer, volumes.notices) if missing}
    losses = list(lost_copies(volumes, {node.id for node in nodes}, down))
    for node in nodes:
        own = [v for v in volumes.items if node.id in v.nodes and v.detail == "local"]
        if not node.is_ready:
            losses += _of_lost_node(node, [v for v in own if v.state != OUTDATED])
        elif own:
            losses.append(
                f"the cluster loses the data in {_volumes_on(node, own)}. To keep a volume,"
                f" first run: shoal volume move VOLUME --node {node.name} --to NODE"
            )
        elif node.name in silent:
            losses.append(
                f"{node.name} did not list its volumes. If it has any, the cluster loses their"
                " data"
            )
        forecast = forecasts[node.id]
        stuck = {s.name: s for s in forecast.services if s.unplaced and node.is_ready}
        losses += (
            f"service {name}: {counted(service.unplaced, 'task')} cannot move: {service.reason}"
            for name, service in stuck.items()
        )
        losses += (
            risk.message
            for risk in forecast.risks
            if risk.service not in stuck and risk.kind not in _CAUTIONS
        )
    return losses


def _volumes_on(node: Node, volumes: Sequence[InventoryItem]) -> str:
    names = first_names([volume.name for volume in volumes], _NAMED)
    return f"{counted(len(volumes), 'volume')} on {node.name}: {names}"


def _of_lost_node(node: Node, volumes: Sequence[InventoryItem]) -> Iterator[str]:
    if not volumes:
        yield f"{node.name} is {node.status.state}. Its last report lists no plain volumes"
        return
    apps = sorted({volume.app for volume in volumes} - {""})
    ways = [f"`shoal app restore --lost --app {quote(app)}`" for app in apps]
    ways = ways or ["`shoal app restore --lost` for an app"]
    if not all(volume.app for volume in volumes):
        ways.append("`shoal volume restore VOLUME FILE` for a volume outside of apps")
    yield (
        f"{node.name} is {node.status.state}, so nothing can be moved, and the cluster loses"
        f" the data in {_volumes_on(node, volumes)}. To restore backups, which lack the"
        f" later changes, run {', '.join(ways)}"
    )


def lost_copies(
    volumes: Inventory, leaving: set[str], down: Container[str] = ()
) -> Iterator[str]:
    """Yield a warning for each replicated volume that has a current copy on a leaving node."""
    for status in filter(None, (volume.replication for volume in volumes.items)):
        current = [
            c for c in status.copies if c.state in (CopyState.PRIMARY, CopyState.CURRENT)
        ]
        lost = " and ".join(copy.hostname for copy in current if copy.node in leaving)
        kept = [copy.hostname for copy in current if copy.node not in leaving]
        if lost and kept:
            yield (
                f"volume {status.name} is left with one copy, on {kept[0]}, until another node"
                " has a new one"
            )
        elif lost:
            remedy = f"To keep it, first run: shoal volume move {status.name} --to NODE"
            if all(copy.node in down for copy in current):
                remedy = (
                    f"`shoal volume promote {status.name}` uses a stale copy, and `shoal app"
                    " restore --lost` a backup; both lose later changes"
                )
            yield (
                f"the cluster loses the data in volume {status.name}, which is current only on"
                f" {lost}. {remedy}"
            )


def lost_paths(peers: Sequence[MeshPeer], leaving: set[str]) -> Iterator[str]:
    """Yield a warning if two remaining nodes have no other relay than a leaving one."""
    cut = []
    for pair in combinations([p for p in peers if p.node_id and p.node_id not in leaving], 2):
        relays = [p for p in peers if p.allows_relay and all(map(p.has_direct_path, pair))]
        is_direct = pair[0].has_direct_path(pair[1])
        if relays and not is_direct and all(relay.node_id in leaving for relay in relays):
            cut.append(f"{pair[0].name} and {pair[1].name}")
    if cut:
        yield (
            f"no relay would be left between {first_names(cut, _NAMED)}, so they could not"
            " reach each other. First add a host with an open UDP port"
        )


async def _drain(cluster: Client, nodes: Sequence[Node], *, waits: bool) -> None:
    """Wait for the tasks to stop, and for their replacements, which may pull from the nodes."""
    tasks_path, ids = docker_routes.TASK_LIST.path(), [node.id for node in nodes]
    query = {"filters": msgspec.json.encode({"node": ids}).decode()}
    tasks = await Follower().ask(cluster.get, tasks_path, list[Task], query=query)
    services = {task.service_id for task in tasks if task.status.state in _ALIVE} - {""}
    for node in nodes:
        print(f"Draining {node.name}.", flush=True)
        await Follower().ask(set_availability, cluster, node.id, Availability.DRAIN)

    async def obstacle() -> str:
        ready = {node_id for node_id in ids if (await inspect_node(cluster, node_id)).is_ready}
        moving = [
            task
            for task in (await cluster.get(tasks_path, list[Task]) if ready else ())
            if task.service_id in services
            if task.status.state in (_ALIVE if task.node_id in ready else _STARTING)
            if task.node_id in ready or task.node_id not in ids
        ]
        return f"the move of {counted(len(moving), 'task')} has not finished" if moving else ""

    if waits:
        remedy = "See `shoal ps`. The nodes stay drained; --force removes them without waiting."
        seconds = _DRAIN_SECONDS + await Follower().ask(stop_seconds, cluster, ids)
        with on_interrupt(RUN_AGAIN):
            await wait_while(obstacle, seconds, remedy)


def forget_node(node_id: str, saved: SavedCluster) -> None:
    saved.nodes = [node for node in saved.nodes if node.node_id != node_id]
    saved.removed.append(node_id)

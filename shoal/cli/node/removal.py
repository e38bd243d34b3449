"""`shoal node rm`: shows what would be lost, then demotes, drains and removes nodes."""

import argparse
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.client.follower import RUN_AGAIN, Follower, on_interrupt, wait_while, write_rest
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters, update_cluster
from shoal.cli.cluster.nodes import Node, inspect_node, list_nodes
from shoal.cli.cluster.role_changes import advise_on_managers, change_role
from shoal.cli.consent import (
    Confirmed,
    Consent,
    accepted,
    add_consent_arguments,
    asking_again,
    confirming,
    consent_of,
)
from shoal.cli.node.availability import set_availability
from shoal.cli.node.drain_wait import Task, stop_seconds
from shoal.cli.node.roles import find_nodes, remaining_manager
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.error_text import printable
from shoal.model.api.hosts import HostForecast
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.errors import NotFound
from shoal.model.formats.wording import counted
from shoal.model.states import Availability

_DRAIN_SECONDS = 600
_STARTING = ("assigned", "accepted", "preparing")
_ALIVE = (*_STARTING, "ready", "starting", "running")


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
    add_consent_arguments(parser)
    set_action(parser, _remove)


class _Removal:
    """The two writes that need consent. Each asks again if the manager finds a new risk."""

    def __init__(self, cluster: Client, nodes: Sequence[Node], given: Consent) -> None:
        self._cluster = cluster
        self._nodes = nodes
        self._given = given
        self._confirmed: Confirmed = ()

    async def agree(self) -> None:
        """Ask until the risks are still those shown: a demotion or a drain does harm, too."""
        risks = await self._risks()
        self._confirmed = await accepted((*risks, _lost_logs(self._nodes)), self._given)
        while not all(map(self._given.covers, risks)):
            before, risks = self._confirmed, await self._risks()
            self._confirmed = await accepted(risks, self._given, before)
            if self._confirmed == before:
                break

    async def drain(self, node: Node) -> None:
        async def write() -> None:
            drain = Availability.DRAIN
            await Follower().ask(
                set_availability, self._cluster, node.id, drain, self._confirmed
            )

        await self._with_consent(write, f"{node.name} was not drained or removed")

    async def remove(self) -> None:
        """Remove all nodes in one write, so that a repeated command finds all or none."""
        names = " and ".join(node.name for node in self._nodes)
        drained = f"{names} {'is' if len(self._nodes) == 1 else 'are'} drained"

        async def send(node: Node, others: Sequence[Node]) -> None:
            # Any `confirmed` makes the manager check the risks, which Docker's clients skip.
            query = [("force", "1"), *(self._confirmed or confirming([""]))]
            query += (("also", other.id) for other in others)
            path = docker_routes.NODE_REMOVE.path(id=node.id)
            request = partial(self._cluster.send, "DELETE", path, query=query)
            await write_rest(request, f"{drained}, but may not be removed")

        first, *others = self._nodes
        await self._with_consent(partial(send, first, others), f"{drained}, but not removed")
        for node in others:  # COMPAT(peer 0.8): Its managers ignore `also`.
            with suppress(NotFound):
                await send(node, ())

    async def _risks(self) -> Sequence[RiskyChange]:
        return await Follower().ask(removal_risks, self._cluster, self._nodes)

    async def _with_consent(self, write: Callable[[], Awaitable[None]], state: str) -> None:
        is_first = True

        async def attempt() -> None:
            nonlocal is_first
            if not is_first:
                risks = await self._risks()
                self._confirmed = await accepted(risks, self._given, self._confirmed, state)
            is_first = False
            await write()

        await asking_again(attempt)


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    if not (nodes := await _nodes_to_remove(client, arguments.nodes)):
        return 0
    nodes.sort(key=lambda node: node.is_ready)  # the quorum needs the others
    async with remaining_manager(client, nodes) as cluster:
        cluster_id = (await swarm_state(cluster)).cluster.key
        removal = _Removal(cluster, nodes, consent_of(arguments))
        await removal.agree()
        for node in nodes:  # first, because the cluster may refuse it
            if node.is_manager or not node.has_its_role:
                print(f"Demoting {node.name}.", flush=True)
                await change_role(cluster, node, "worker")
        await _drain(cluster, nodes, removal, waits=not arguments.force)
        sent = {node.name: node.id for node in nodes}
        update_cluster(cluster_id, lambda saved: saved.removing.update(sent))
        await removal.remove()
        for node in nodes:
            update_cluster(cluster_id, partial(forget_node, node.id))
            print(f"Removed {node.name}. Its volumes and images stay on its disk.", flush=True)
        if any(node.is_manager for node in nodes):
            await advise_on_managers(cluster)
    return 0


async def _nodes_to_remove(client: Client, names: Sequence[str]) -> list[Node]:
    """Return the named nodes. Forget those that an interrupted command has removed."""
    with suppress(NotFound):
        return await find_nodes(client, names)
    cluster_id = (await swarm_state(client)).cluster.key
    saved = SavedClusters.load(os.environ).of_cluster_id(cluster_id)
    present = {text for node in await list_nodes(client) for text in (node.id, node.name)}
    gone = {
        name: node_id
        for hostname, node_id in (saved.removing.items() if saved else ())
        for name in names
        if name in (hostname, node_id) and present.isdisjoint((name, node_id))
    }
    nodes = await find_nodes(client, [name for name in names if name not in gone])
    for name, node_id in gone.items():
        update_cluster(cluster_id, partial(forget_node, node_id))
        print(printable(f"{name} is removed already."), flush=True)
    return nodes


def _lost_logs(nodes: Sequence[Node]) -> RiskyChange:
    names = ", ".join(node.name for node in nodes)
    message = f"`shoal logs` and the dashboard will no longer show what was logged on {names}"
    return RiskyChange(kind=RiskKind.NODE_REMOVED, service="", message=message, only_tells=True)


async def removal_risks(cluster: Client, nodes: Sequence[Node]) -> Sequence[RiskyChange]:
    """Ask the manager what the cluster would lose with these nodes."""
    path = shoal_routes.NODE_FORECAST.path(id=nodes[0].id)
    query = [("event", "removal"), *(("also", node.id) for node in nodes[1:])]
    return (await cluster.get(path, HostForecast, query=query)).risks


async def _drain(
    cluster: Client, nodes: Sequence[Node], removal: _Removal, *, waits: bool
) -> None:
    """Wait for the tasks to stop, and for their replacements, which may pull from the nodes."""
    tasks_path, ids = docker_routes.TASK_LIST.path(), [node.id for node in nodes]
    query = {"filters": msgspec.json.encode({"node": ids}).decode()}
    tasks = await Follower().ask(cluster.get, tasks_path, list[Task], query=query)
    services = {task.service_id for task in tasks if task.status.state in _ALIVE} - {""}
    for node in nodes:
        print(f"Draining {node.name}.", flush=True)
        await removal.drain(node)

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
    saved.removing = {name: own for name, own in saved.removing.items() if own != node_id}
    saved.removed.append(node_id)

"""`shoal node promote` and `demote`, which wait until the nodes have their new role."""

import argparse
import os
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, connect, run_with_client
from shoal.cli.client.failover import connect_to_manager
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters, update_cluster
from shoal.cli.cluster.layout import even_managers_warning
from shoal.cli.cluster.nodes import Node, inspect_node, list_nodes, set_role, wait_for_role
from shoal.cli.subcommands import Subcommands
from shoal.model.errors import FailedPrecondition

_FAULT_TOLERANT = 3


def add_commands(commands: Subcommands) -> None:
    for name, text, action in (
        ("promote", "make workers managers", _promote),
        ("demote", "make managers workers", _demote),
    ):
        parser = commands.add_parser(name, help=text)
        parser.add_argument("nodes", nargs="+", metavar="NODE", help="node name or ID")
        add_connection_arguments(parser)
        parser.set_defaults(action=partial(run_with_client, verb=action))


async def find_nodes(cluster: Client, names: Sequence[str]) -> list[Node]:
    """Return the named nodes, each once."""
    nodes = [await inspect_node(cluster, name) for name in names]
    return list({node.id: node for node in nodes}.values())


@asynccontextmanager
async def remaining_manager(client: Client, leaving: Sequence[Node]) -> AsyncIterator[Client]:
    """Yield a client of a manager that is not leaving: `client`, or a saved one."""
    ids = {node.id for node in leaving}
    staying = [n for n in await list_nodes(client) if n.is_manager and n.id not in ids]
    if not staying:
        raise FailedPrecondition(
            "the cluster would have no manager left: first run `shoal node promote` for a node"
            " that stays"
        )
    state = await swarm_state(client)
    if state.node_id not in ids:
        yield client
        return
    saved = SavedClusters.load(os.environ).of_cluster_id(state.cluster.key)
    if saved is None or not any(saved.node(node.id) for node in staying):
        raise FailedPrecondition(
            f"{client.url} is one of these managers, and cannot finish the change itself: run"
            f" the command with -H ssh://USER@HOST of {staying[0].name}"
        )
    async with connect_to_manager(saved, connect, avoid=ids) as other:
        yield other


async def change_role(cluster: Client, node: Node, role: str) -> None:
    """Change a node's role, also in the saved cluster, and wait for the effect."""

    def save(saved: SavedCluster) -> None:
        if entry := saved.node(node.id):
            entry.is_manager = role == "manager"

    cluster_id = (await swarm_state(cluster)).cluster.key
    await set_role(cluster, node.id, role)
    update_cluster(cluster_id, save)
    await wait_for_role(cluster, node.id, must_be_ready=role == "manager")


async def advise_on_managers(cluster: Client) -> None:
    """Warn of an even number of managers, and of a single one that could have company."""
    nodes = await list_nodes(cluster)
    managers = sum(node.is_manager for node in nodes)
    if warning := even_managers_warning(managers):
        print(warning, file=sys.stderr)
    elif managers == 1 and len(nodes) >= _FAULT_TOLERANT:
        print(
            "The cluster has one manager. To survive its loss, promote two nodes with `shoal"
            " node promote`.",
            file=sys.stderr,
        )


async def _promote(client: Client, arguments: argparse.Namespace) -> int:
    nodes = await find_nodes(client, arguments.nodes)
    for node in nodes:
        if not node.is_ready:
            raise FailedPrecondition(
                f"node {node.name} is {node.status.state}: start its host before you promote it"
            )
    for node in nodes:
        await change_role(client, node, "manager")
        print(f"{node.name} is a manager.", flush=True)
    await advise_on_managers(client)
    return 0


async def _demote(client: Client, arguments: argparse.Namespace) -> int:
    nodes = await find_nodes(client, arguments.nodes)
    async with remaining_manager(client, nodes) as cluster:
        for node in sorted(
            nodes, key=lambda node: node.is_ready
        ):  # the quorum needs the others
            await change_role(cluster, node, "worker")
            print(f"{node.name} is a worker.", flush=True)
        await advise_on_managers(cluster)
    return 0

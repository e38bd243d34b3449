"""Changes a node's role, and advises on the number of managers."""

import sys

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, update_cluster
from shoal.cli.cluster.layout import even_managers_warning
from shoal.cli.cluster.nodes import Node, list_nodes, set_role, wait_for_role

_FAULT_TOLERANT = 3


async def change_role(cluster: Client, node: Node, role: str) -> None:
    """Change a node's role, also in the saved cluster, and wait for the effect."""

    def save(saved: SavedCluster) -> None:
        if entry := saved.node(node.id):
            entry.is_manager = role == "manager"

    cluster_id = (await Follower().ask(swarm_state, cluster)).cluster.key
    await Follower().ask(set_role, cluster, node.id, role)
    update_cluster(cluster_id, save)
    await wait_for_role(cluster, node.id, must_be_ready=role == "manager")


async def advise_on_managers(cluster: Client) -> None:
    """Warn of an even number of managers, and of a single one that could have company."""
    nodes = await Follower().ask(list_nodes, cluster)
    managers = sum(node.is_manager for node in nodes)
    if warning := even_managers_warning(managers):
        print(warning, file=sys.stderr)
    elif managers == 1 and len(nodes) >= _FAULT_TOLERANT:
        print(
            "The cluster has one manager. To survive its loss, promote two nodes with `shoal"
            " node promote`.",
            file=sys.stderr,
        )

"""`shoal node prune`: frees disk space on a node."""

import argparse

from shoal.cli.client.api import Client
from shoal.cli.cluster.nodes import inspect_node
from shoal.cli.confirmation import add_yes_argument, confirm_deletion
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.model.api.hosts import Pruned
from shoal.model.api.routes.shoal_routes import NODE_PRUNE
from shoal.model.formats.units import format_size


def add_commands(commands: Subcommands) -> None:
    prune = add_command(commands, "prune", "delete a node's unused images and build cache")
    prune.add_argument("node", metavar="NODE", help="node name or ID")
    add_yes_argument(prune)
    set_action(prune, _prune)


async def _prune(client: Client, arguments: argparse.Namespace) -> int:
    node = await inspect_node(client, arguments.node)
    data = [
        f"the build cache of {node.name}",
        "the images that no container there uses, also those that no registry has",
    ]
    await confirm_deletion(data, is_confirmed=arguments.yes)
    pruned = await client.call("POST", NODE_PRUNE.path(id=node.id), Pruned)
    print(f"Freed {format_size(pruned.space_reclaimed)} on {node.name}.")
    return 0

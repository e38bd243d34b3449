"""`shoal volume forget-share`: lets a node's containers do without a lost share or disk."""

import argparse

from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.volumes.host_volume import find_node
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import SHARE_FORGET


def add_commands(commands: Subcommands) -> None:
    text = "stop waiting for a share or disk that a node no longer mounts"
    parser = add_command(commands, "forget-share", text)
    parser.add_argument("path", metavar="PATH", help="the mount point")
    parser.add_argument(
        "--node", metavar="NODE", default="", help="the node (default: the connected one)"
    )
    set_action(parser, _forget, needs_manager=False)


async def _forget(client: Client, arguments: argparse.Namespace) -> int:
    node, hostname = await find_node(client, arguments.node)
    query = {"path": arguments.path, "node": node}
    await client.send("DELETE", SHARE_FORGET.path(), query=query)
    print(printable(f"Containers on {hostname} now use the local directory {arguments.path}"))
    return 0

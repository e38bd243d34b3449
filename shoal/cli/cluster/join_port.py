"""`shoal cluster join-port [open|close]`."""

import argparse

from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.model.api.mesh import JoinPort
from shoal.model.api.routes import shoal_routes
from shoal.model.mesh import MeshTopology

_OPEN = (
    "The join port is open. Allow 2378/tcp in the managers' firewalls, and on a new host run\n"
    "the command that `docker swarm join-token worker` prints."
)
_CLOSED = "The join port is closed. Add hosts with `shoal node add USER@HOST`."


def add_commands(commands: Subcommands) -> None:
    text = "let hosts outside the mesh join with `docker swarm join`, as from cloud-init"
    parser = add_command(commands, "join-port", text)
    parser.add_argument(
        "change", nargs="?", choices=("open", "close"), help="default: print the current state"
    )
    set_action(parser, _join_port)


async def _join_port(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.change:
        wanted = JoinPort(is_open=arguments.change == "open")
        await client.send("PUT", shoal_routes.MESH_JOIN_PORT.path(), body=wanted)
    topology = await client.get(shoal_routes.MESH_TOPOLOGY.path(), MeshTopology)
    print(_OPEN if topology.is_join_port_open else _CLOSED)
    return 0

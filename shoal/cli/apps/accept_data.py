"""`shoal app accept-data`."""

import argparse

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import qualified_name, target_name
from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.error_text import printable
from shoal.model.api.apps.lifecycle import AcceptedData
from shoal.model.api.routes.shoal_routes import APP_ACCEPT_DATA


def add_commands(commands: Subcommands) -> None:
    meaning = "end the warning about an interrupted first start; changes no data"
    parser = add_command(commands, "accept-data", meaning)
    parser.add_argument(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP[/SERVICE]",
        help="an app, or one service (default: the whole selected app)",
    )
    add_app_argument(parser)
    set_action(parser, _accept)


async def _accept(client: Client, arguments: argparse.Namespace) -> int:
    target = await qualified_name(client, arguments, arguments.target)
    app, _, service = target.partition("/")
    request = AcceptedData(services=(service,) if service else ())
    path = APP_ACCEPT_DATA.path(app=app)
    accepted = await client.call("POST", path, AcceptedData, body=request)
    if accepted.services:
        names = ", ".join(f"{app}/{name}" for name in accepted.services)
        print(printable(f"Accepted the data of {names}."))
    else:
        print(printable(f"No changes: {target} has no interrupted first start."))
    return 0

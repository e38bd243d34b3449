"""`shoal node drain`, which shows the risks first, and `shoal node activate`."""

import argparse
import sys
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.subcommands import Subcommands
from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.hosts import AvailabilityChange, HostForecast, ServiceForecast
from shoal.model.api.shoal_routes import NODE_FORECAST, NODE_SET_AVAILABILITY
from shoal.model.states import Availability


def add_commands(commands: Subcommands) -> None:
    drain = commands.add_parser("drain", help="move a node's tasks to other nodes")
    drain.add_argument(
        "--dry-run", action="store_true", help="show the effects without draining"
    )
    add_yes_argument(drain)
    activate = commands.add_parser("activate", help="let a node accept tasks again")
    for command, action in ((drain, _drain), (activate, _activate)):
        command.add_argument("node", metavar="NODE", help="node name or ID")
        add_connection_arguments(command)
        command.set_defaults(action=partial(run_with_client, verb=action))


async def _drain(client: Client, arguments: argparse.Namespace) -> int:
    path = NODE_FORECAST.path(id=arguments.node)
    forecast = await client.get(path, HostForecast, query={"event": "drain"})
    if forecast.services:
        print_table(("SERVICE", "TASKS", "EFFECT"), map(_row, forecast.services))
        sys.stdout.flush()
    warnings = [risk.warning for risk in forecast.risks]
    if warnings and has_terminal() and not (arguments.yes or arguments.dry_run):
        await confirm(warnings)
    else:
        for warning in warnings:
            print(printable(warning), file=sys.stderr)
    if arguments.dry_run:
        print("This was a dry run: nothing was changed.")
        return 0
    await set_availability(client, arguments.node, Availability.DRAIN)
    print(f"Draining {arguments.node}.")
    return 0


async def _activate(client: Client, arguments: argparse.Namespace) -> int:
    await set_availability(client, arguments.node, Availability.ACTIVE)
    print(f"Activated {arguments.node}.")
    return 0


async def set_availability(client: Client, node: str, availability: Availability) -> None:
    body = AvailabilityChange(availability=availability.value)
    await client.send("POST", NODE_SET_AVAILABILITY.path(id=node), body=body)


def _row(service: ServiceForecast) -> tuple[str, str, str]:
    effects = [f"{count} to {node}" for node, count in service.moves.items()]
    if service.unplaced:
        effects.append(f"{service.unplaced} cannot move: {service.reason}")
    return service.name, str(service.tasks), "; ".join(effects) or "not replaced"

"""`shoal cluster`: collects its subcommands."""

import argparse

from shoal.cli.client.command import add_connection_arguments
from shoal.cli.client.selection import has_connection_flag
from shoal.cli.cluster import (
    create,
    join_port,
    log_driver,
    lost_quorum,
    saved,
    status,
    take_over,
    upgrade,
)
from shoal.cli.subcommands import add_subcommands
from shoal.model.errors import InvalidArgument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_subcommands(parser)
    create.add_commands(commands)
    status.add_commands(commands)
    upgrade.add_commands(commands)
    lost_quorum.add_commands(commands)
    take_over.add_commands(commands)
    saved.add_commands(commands)
    join_port.add_commands(commands)
    log_driver.add_commands(commands)
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    if not vars(arguments).get("takes_connection", True) and has_connection_flag(arguments):
        raise InvalidArgument("this command takes no -H, --context or --cluster")
    code: int = arguments.action(arguments)
    return code

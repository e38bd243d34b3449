"""`shoal node`: collects its subcommands."""

import argparse

from shoal.cli.client.command import add_connection_arguments
from shoal.cli.cluster import node_listing
from shoal.cli.node import add, availability, labels, prune, reboot, removal, repair, roles
from shoal.cli.subcommands import add_subcommands


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_subcommands(parser)
    for module in (
        add,
        node_listing,
        availability,
        reboot,
        labels,
        roles,
        removal,
        prune,
        repair,
    ):
        module.add_commands(commands)
    add_connection_arguments(parser)

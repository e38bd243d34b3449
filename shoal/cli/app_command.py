"""`shoal app`: commands for a whole app."""

import argparse

from shoal.cli.apps import accept_data, lifecycle, ps, remove
from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.backup import app_backups, app_restore, restore_tests
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.cp import backup_listing
from shoal.cli.subcommands import add_subcommands

_MODULES = (
    ps,
    lifecycle,
    remove,
    app_backups,
    backup_listing,
    app_restore,
    restore_tests,
    accept_data,
)
"""Each module adds its subcommands, as `shoal.cli.subcommands` describes."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_subcommands(parser)
    for module in _MODULES:
        module.add_commands(commands)
    add_app_argument(parser)
    add_connection_arguments(parser)

"""The subcommands of `shoal git`."""

import argparse

from shoal.cli.apps.app_selection import add_app_argument, add_optional_app
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.consent import add_consent_arguments
from shoal.cli.git import deploys, grants, listing, sources
from shoal.cli.subcommands import add_command, add_subcommands
from shoal.cli.tables import add_json_argument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    commands = add_subcommands(parser)
    text = "deploy each push; run again, it changes only what is given"
    sources.add_settings(add_command(commands, "add", text, sources.add))
    ls = add_command(
        commands, "ls", "list the newest commits and what has become of them", listing.show
    )
    logs = add_command(commands, "logs", "show the output of the last deploy", deploys.logs)
    sync = add_command(
        commands, "sync", "poll now, and deploy or retry the newest commit", deploys.sync
    )
    rm = add_command(
        commands, "rm", "stop deploying from git; the app keeps running", sources.remove
    )
    for one in (ls, logs, sync, rm):
        text = "also show its key and webhook" if one is ls else "default: the selected app"
        add_optional_app(one, text)
        add_app_argument(one)
    add_json_argument(ls)
    logs.add_argument("-f", "--follow", action="store_true", help="wait for the deploy to end")
    for one in (logs, sync):
        one.add_argument("--branch", default="", help="that of a review app")
    add_consent_arguments(sync)
    grants.add_commands(commands)

"""`shoal git add|ls|logs|sync|rm`."""

import argparse
from collections.abc import Awaitable, Callable

from shoal.cli.apps.app_selection import add_app_argument, app_name
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.confirmation import add_yes_argument
from shoal.cli.git import deploys, listing, sources
from shoal.cli.subcommands import add_subcommands

_Action = Callable[[Client, argparse.Namespace], Awaitable[int]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    commands = add_subcommands(parser)

    def command(name: str, action: _Action, text: str) -> argparse.ArgumentParser:
        made = commands.add_parser(name, help=text, description=text)
        add_connection_arguments(made)
        made.set_defaults(action=action)
        return made

    sources.add_settings(
        command(
            "add", sources.add, "deploy each push; run again, it changes only what is given"
        )
    )
    ls = command("ls", listing.show, "list the newest commits and what has become of them")
    logs = command("logs", deploys.logs, "show the output of the last deploy")
    sync = command("sync", deploys.sync, "poll now, and deploy or retry the newest commit")
    rm = command("rm", sources.remove, "stop deploying from git; the app keeps running")
    for one in (ls, logs, sync, rm):
        text = "also show its key and webhook" if one is ls else "default: the selected app"
        one.add_argument("app", nargs="?", type=app_name, metavar="APP", help=text)
        add_app_argument(one)
    ls.add_argument("--json", action="store_true", help="print JSON")
    logs.add_argument("-f", "--follow", action="store_true", help="wait for the deploy to end")
    for one in (logs, sync):
        one.add_argument("--branch", default="", help="that of a review app")
    add_yes_argument(sync)


def run(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, arguments.action)

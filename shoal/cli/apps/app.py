"""`shoal app`: commands for a whole app."""

import argparse
from collections.abc import Iterator

from shoal.cli.apps.app_selection import app_name
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.common.error_text import printable
from shoal.model.api.apps import AppRemoval
from shoal.model.api.shoal_routes import APP_PLAN_REMOVAL, APP_REMOVE
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import counted


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="action", metavar="COMMAND", required=True)
    meaning = "remove an app and its history; keeps its volumes"
    remove = commands.add_parser("rm", help=meaning, description=meaning)
    remove.add_argument("app", type=app_name, metavar="APP")
    add_yes_argument(remove)
    add_connection_arguments(remove)
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, _remove)


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    app, path = arguments.app, APP_REMOVE.path(app=arguments.app)
    if not arguments.yes:
        plan = await client.get(APP_PLAN_REMOVAL.path(app=app), AppRemoval)
        if not has_terminal():
            raise FailedPrecondition(
                f"removing app {app} deletes its services and history: there is no terminal"
                " for a prompt, so confirm with --yes"
            )
        await confirm([f"App {app}:", *_summary(plan, "remove", "keep")], f"Remove {app}?")
    removal = await client.call("DELETE", path, AppRemoval)
    print(f"Removed app {app}:")
    for line in _summary(removal, "removed", "kept"):
        print(printable(line))
    if removal.is_stopping:
        print("Some of its tasks are still stopping.")
    return 0


def _summary(removal: AppRemoval, remove: str, keep: str) -> Iterator[str]:
    for service in removal.services:
        yield f"- {remove} service {service}"
    for item in removal.objects:
        yield f"- {remove} {item}"
    if removal.versions:
        yield f"- {remove} its history of {counted(removal.versions, 'version')}"
    for item in removal.kept_objects:
        yield f"- {keep} {item}, which is in use outside the app"
    for volume in removal.kept_volumes:
        yield f"- {keep} volume {volume} with its data"

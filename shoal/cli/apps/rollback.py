"""`shoal rollback`: rolls an app back to an earlier version."""

import argparse
import re

from shoal.cli.apps.app_selection import (
    add_app_argument,
    add_optional_app,
    app_flag,
    current_app,
    list_apps,
)
from shoal.cli.apps.display import open_display, say
from shoal.cli.apps.history import version_number
from shoal.cli.apps.json_result import add_json_result
from shoal.cli.apps.registry_logins import credentials_for
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient, add_rollout_arguments
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.subcommands import set_action
from shoal.model.api.apps import HistoryEntry, RollbackRequest, Verdict
from shoal.model.api.shoal_routes import APP_HISTORY


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_optional_app(parser)
    parser.add_argument(
        "version",
        nargs="?",
        type=version_number,
        default=0,
        metavar="VERSION",
        help="a version from `shoal history` (default: the last working one that differs)",
    )
    add_rollout_arguments(parser)
    add_app_argument(parser)
    set_action(parser, _main)
    add_json_result(parser)


async def _main(client: Client, arguments: argparse.Namespace) -> int:
    if await _is_version(client, arguments):
        arguments.app, arguments.version = None, version_number(arguments.app)
    app = await named_app(client, arguments, arguments.app)
    rollout = RolloutClient(client, app, yes=arguments.yes)
    return await report(rollout, _roll_back(rollout, arguments))


async def _is_version(client: Client, arguments: argparse.Namespace) -> bool:
    """Whether the only argument is a version, as in `shoal rollback 7`. An app's name wins."""
    if arguments.version or not re.fullmatch(r"[vV]?[1-9][0-9]{0,8}", arguments.app or ""):
        return False
    if flag := app_flag(arguments):
        return bool(flag != arguments.app)
    is_app = any(app.name == arguments.app for app in await list_apps(client))
    return not is_app and bool(current_app(arguments))


async def _roll_back(rollout: RolloutClient, arguments: argparse.Namespace) -> Verdict:
    history = await rollout.client.get(APP_HISTORY.path(app=rollout.app), list[HistoryEntry])
    meant = (entry for entry in history if arguments.version in (0, entry.version))
    logins = await credentials_for(
        (image for entry in meant for image in entry.images.values()), say
    )
    request = RollbackRequest(
        version=arguments.version, timeout=arguments.timeout, credentials=logins
    )
    with open_display(f"Rolling back {rollout.app}", arguments.progress) as display:
        return await rollout.run(request, display)

"""`shoal rollback`: rolls an app back to an earlier version."""

import argparse

from shoal.cli.apps.app_selection import app_name
from shoal.cli.apps.deploy_request import credentials_for
from shoal.cli.apps.display import open_display, say
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient, add_rollout_arguments
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.model.api.apps import HistoryEntry, RollbackRequest, Verdict
from shoal.model.api.shoal_routes import APP_HISTORY
from shoal.model.formats.numbers import parse_integer


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("app", type=app_name, metavar="APP")
    parser.add_argument(
        "version",
        nargs="?",
        type=_version,
        default=0,
        metavar="VERSION",
        help="a version from `shoal history` (default: the last working one that differs)",
    )
    add_rollout_arguments(parser)
    add_connection_arguments(parser)


def _version(text: str) -> int:
    number = parse_integer(text.lower().removeprefix("v"))
    if number is None or number < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a version number: see shoal history")
    return number


def run(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, _main)


async def _main(client: Client, arguments: argparse.Namespace) -> int:
    rollout = RolloutClient(client, arguments.app, yes=arguments.yes)
    return await report(rollout, _roll_back(rollout, arguments))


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

"""`shoal rollback`: rolls an app back to an earlier version."""

import argparse

from msgspec.structs import asdict, replace

from shoal.cli.apps.app_selection import (
    add_app_argument,
    add_optional_app,
)
from shoal.cli.apps.history import is_version, version_number
from shoal.cli.apps.json_result import add_json_result
from shoal.cli.apps.progress.display import open_display, say
from shoal.cli.apps.registry_logins import credentials_for
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient, add_rollout_arguments, add_skip_data_check
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.confirmation import confirm_plan
from shoal.cli.consent import consent_of
from shoal.cli.subcommands import set_action
from shoal.model.api.apps.deploys import (
    DataRollbackPlan,
    DataRollbackRequest,
    HistoryEntry,
    RollbackRequest,
    Verdict,
)
from shoal.model.api.routes.history_routes import APP_HISTORY
from shoal.model.api.routes.shoal_routes import (
    APP_DATA_ROLLBACK,
    APP_DATA_ROLLBACK_PLAN,
)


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
    parser.add_argument(
        "--with-data",
        action="store_true",
        help="also restore the volumes from before the update; later writes are given up",
    )
    parser.add_argument(
        "--backup",
        default="",
        metavar="ID",
        help="with --with-data: another of the version's backups in `shoal history`",
    )
    add_skip_data_check(parser)
    add_rollout_arguments(parser)
    add_app_argument(parser)
    set_action(parser, _main)
    add_json_result(parser)


async def _main(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.backup and not arguments.with_data:
        say("shoal rollback: error: --backup needs --with-data")
        return 2
    if await is_version(client, arguments):
        arguments.app, arguments.version = None, version_number(arguments.app)
    app = await named_app(client, arguments, arguments.app)
    rollout = RolloutClient(client, app, consent_of(arguments))
    return await report(rollout, _roll_back(rollout, arguments))


async def _roll_back(rollout: RolloutClient, arguments: argparse.Namespace) -> Verdict:
    history = await rollout.client.get(APP_HISTORY.path(app=rollout.app), list[HistoryEntry])
    meant = (entry for entry in history if arguments.version in (0, entry.version))
    logins = await credentials_for(
        (image for entry in meant for image in entry.images.values()), say
    )
    request = RollbackRequest(
        version=arguments.version,
        skip_data_check=arguments.skip_data_check,
        timeout=arguments.timeout,
        credentials=logins,
    )
    if arguments.with_data:
        wanted = DataRollbackRequest(**asdict(request), backup=arguments.backup)
        request = await _confirmed(rollout, wanted, yes=arguments.yes)
    with open_display(f"Rolling back {rollout.app}", arguments.progress) as display:
        if arguments.with_data:
            return await rollout.follow(APP_DATA_ROLLBACK, request, display)
        return await rollout.run(request, display)


async def _confirmed(
    rollout: RolloutClient, request: DataRollbackRequest, *, yes: bool
) -> DataRollbackRequest:
    """Show what happens to the data, and return the request for exactly that."""
    client, path = rollout.client, APP_DATA_ROLLBACK_PLAN.path(app=rollout.app)
    plan = await client.call("POST", path, DataRollbackPlan, body=request)
    lines = [
        f"Rollback of {rollout.app} with its data:",
        *(f"- {text}" for text in plan.effects),
    ]
    await confirm_plan(lines, f"Roll back {rollout.app}?", is_confirmed=yes)
    return replace(request, version=plan.version, backup=plan.backup)

"""`shoal update`: moves an app's images to the present digests of their tags."""

import argparse

from shoal.cli.apps.dry_run import report_plan
from shoal.cli.apps.json_result import add_json_result, current_result
from shoal.cli.apps.lifecycle import add_targets_argument, selected_services
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.registry_logins import credentials_for
from shoal.cli.apps.report import roll_out
from shoal.cli.apps.rollout import (
    RolloutClient,
    add_backup_arguments,
    add_rollout_arguments,
    add_skip_data_check,
)
from shoal.cli.apps.targets import app_status
from shoal.cli.client.api import Client
from shoal.cli.consent import consent_of
from shoal.cli.subcommands import set_action
from shoal.model.api.apps.deploys import Plan, UpdateRequest
from shoal.model.api.routes.shoal_routes import APP_PLAN_UPDATE, APP_UPDATE


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_targets_argument(parser)
    parser.add_argument(
        "--dry-run", action="store_true", help="show the changes without applying them"
    )
    add_backup_arguments(parser, "do not back up the app's volumes first")
    add_skip_data_check(parser)
    add_rollout_arguments(parser)
    set_action(parser, _main)
    add_json_result(parser)


async def _main(client: Client, arguments: argparse.Namespace) -> int:
    app, services = await selected_services(client, arguments)
    current_result().app = app
    images = (service.image for service in (await app_status(client, app)).services)
    request = UpdateRequest(
        services=services,
        timeout=arguments.timeout,
        skip_data_check=arguments.skip_data_check,
        no_backup=arguments.no_backup,
        backup_wait=arguments.backup_wait,
        credentials=await credentials_for(images, say),
    )
    if arguments.dry_run:
        plan = await client.call("POST", APP_PLAN_UPDATE.path(app=app), Plan, body=request)
        return report_plan(app, plan, "This was a dry run: nothing was changed.")
    rollout = RolloutClient(client, app, consent_of(arguments))
    return await roll_out(rollout, APP_UPDATE, request, f"Updating {app}", arguments.progress)

"""`shoal app restore --deploy`: brings back an app that the cluster lacks."""

import argparse
import os
from shlex import join

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.apps.progress.display import open_display, say
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.backup.app_backups import named_app
from shoal.cli.backup.restore_progress import (
    follow_restore,
    is_confirmed,
    next_status,
    print_undo,
)
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Verdict
from shoal.model.api.definition_restore import (
    DefinitionDeploy,
    DefinitionRestorePlan,
    DefinitionRestoreRequest,
)
from shoal.model.api.routes.shoal_routes import (
    DEFINITION_RESTORE_DEPLOY,
    DEFINITION_RESTORE_FOLLOW,
    DEFINITION_RESTORE_PLAN,
    DEFINITION_RESTORE_VOLUMES,
)
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.errors import FailedPrecondition, PermissionDenied
from shoal.model.stored_causes import Why, parse_cause


class _NoBody(Struct):
    """The body of a request that needs none."""


async def restore_with_definition(client: Client, arguments: argparse.Namespace) -> int:
    app, request = await named_app(client, arguments), arguments.request
    plan = await _plan(client, app, request)
    if not await is_confirmed(arguments, app, request.at, plan.effects, plan.refusal):
        return 0
    request = replace(
        request,
        cluster=plan.cluster,
        definition=plan.definition,
        snapshots=tuple(volume.snapshot for volume in plan.volumes),
        confirmed=tuple(risk.confirmation for risk in plan.risks),
        request_id=os.urandom(12).hex(),
    )
    status = None
    if plan.volumes:
        path = DEFINITION_RESTORE_VOLUMES.path(app=app)
        begun = await client.call("POST", path, RestoreStatus, body=request)
        try:
            status = await follow_restore(client, begun, will_deploy=True)
        except FailedPrecondition as error:
            raise FailedPrecondition(
                f"{error}\n{app} was not deployed: fix the cause, and repeat this command."
            ) from error
    print("Fetching the definition and the images", flush=True)
    path = DEFINITION_RESTORE_DEPLOY.path(app=app)
    deploy = await Follower().repeat(
        lambda: client.call("POST", path, DefinitionDeploy, body=request)
    )
    rollout = RolloutClient(client, app)
    rollout.creates_app = True
    rollout.has_begun = True
    if await report(rollout, _roll_out(rollout)):
        jobs = ", and starts its cron jobs" if deploy.stopped else ""
        say(
            f"{app} is not restored yet: see `shoal status`. Once the cause is fixed, `shoal"
            f" rollback {app} {deploy.version}` deploys it again{jobs}. To start over, as with"
            f" another backup, run `shoal rm {app}` and repeat this command; that deletes what"
            " the app has written since."
        )
        if status is not None:
            print_undo(status, arguments.place)
        return 1
    if status is not None:
        status = await _finished(client, status)
    print(f"Restored {app}.")
    if deploy.stopped:
        start = join(("shoal", "app", "start", *(f"{app}/{key}" for key in deploy.stopped)))
        print(printable(f"Once the original no longer runs, start the cron jobs: {start}"))
    if status is not None:
        print_undo(status, arguments.place)
    return 0


async def _plan(
    client: Client, app: str, request: DefinitionRestoreRequest
) -> DefinitionRestorePlan:
    try:
        path = DEFINITION_RESTORE_PLAN.path(app=app)
        return await client.call("POST", path, DefinitionRestorePlan, body=request)
    except PermissionDenied as error:
        raise PermissionDenied(
            f"{error}. Only an admin may use --deploy; without it, a deployer restores volumes"
        ) from error


async def _roll_out(rollout: RolloutClient) -> Verdict:
    with open_display(f"Deploying {rollout.app}", "auto") as display:
        return await rollout.follow(DEFINITION_RESTORE_FOLLOW, _NoBody(), display)


async def _finished(client: Client, status: RestoreStatus) -> RestoreStatus:
    """Wait for the volumes that needed their services, and print the warnings about them."""
    shown, follower = len(status.steps), Follower("shoal status")
    async with showing_copies(client, status.app) as copies:
        while status.state is not RestoreState.DONE:
            status = await next_status(client, status, follower, copies)
    for step in status.steps[shown:]:
        if parse_cause(step).kind is Why.WARNING:
            print(printable(step))
    return status

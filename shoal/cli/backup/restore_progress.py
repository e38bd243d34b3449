"""Confirms a restore of an app, and follows its volumes."""

import argparse
from collections.abc import Sequence
from datetime import datetime

from shoal.cli.apps.progress.cluster_copies import ClusterCopies, showing_copies
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.report import print_failure
from shoal.cli.apps.targets import app_status
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.waiting import answer_within
from shoal.cli.confirmation import confirm_plan
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Verdict
from shoal.model.api.routes.shoal_routes import APP_RESTORE_STATUS
from shoal.model.api.volume_backups import (
    RestoreState,
    RestoreStatus,
    app_command,
)
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition
from shoal.model.formats.wording import utc_text
from shoal.model.stored_causes import Why, parse_cause


async def is_confirmed(
    arguments: argparse.Namespace,
    app: str,
    at: datetime | None,
    effects: Sequence[str],
    refusal: str,
) -> bool:
    """Show the plan. Return False for a dry run, and raise unless the user agrees.

    Every script needs `--yes`, so that does not accept the `refusal` of a damaged backup.
    """
    lines = [f"Restore of {app}{_up_to(at)}:", *(f"- {text}" for text in effects)]
    await confirm_plan(
        lines, f"Restore {app}?", is_confirmed=arguments.yes or arguments.dry_run
    )
    if refusal and arguments.yes and not arguments.dry_run:
        raise FailedPrecondition(refusal)
    return not arguments.dry_run


def _up_to(at: datetime | None) -> str:
    if at is None:
        return ""
    local = f"{at:%Y-%m-%d %H:%M:%S %Z}, which is " if at.utcoffset() else ""
    return f", from the newest backup up to {local}{utc_text(at)}"


async def follow_restore(
    client: Client, status: RestoreStatus, *, will_deploy: bool = False
) -> RestoreStatus:
    """Print the steps while the restore is running; raise if it fails."""
    shown, follower = 0, Follower("shoal status")
    cancel = app_command("restore", status.app, ("--cancel",))
    rest = ", but deploys nothing: run the command again afterwards" if will_deploy else ""
    follower.hint = f"The restore goes on{rest}. To end it: {cancel}"
    async with showing_copies(client, status.app) as copies:
        while True:
            if len(status.steps) > shown:
                copies.clear()
                _print_steps(status.steps[shown:], will_deploy=will_deploy)
                follower.note_progress()
            shown = len(status.steps)
            if status.state is not RestoreState.RUNNING:
                return status
            status = await next_status(client, status, follower, copies)


def _print_steps(steps: Sequence[str], *, will_deploy: bool) -> None:
    for step in steps:
        if not (will_deploy and parse_cause(step).kind is Why.WAITS_FOR_DEPLOY):
            print(printable(step), flush=True)


async def poll_restore(
    client: Client, before: RestoreStatus, follower: Follower
) -> RestoreStatus:
    path = APP_RESTORE_STATUS.path(app=before.app)
    replaced = Conflict(f"this restore has ended, and another one of {before.app} has begun")
    return await follower.poll_same(before, lambda: client.get(path, RestoreStatus), replaced)


async def next_status(
    client: Client, before: RestoreStatus, follower: Follower, copies: ClusterCopies
) -> RestoreStatus:
    follower.remind(f"Still restoring {before.app}")
    status = await poll_restore(client, before, follower)
    if status.state is RestoreState.FAILED:
        copies.clear()
        _print_steps(status.steps[len(before.steps) :], will_deploy=True)
        await _print_failures(client, status)
        is_cancelled = parse_cause(status.error).kind is Why.RESTORE_CANCELLED
        hint = "" if is_cancelled else " `shoal status` shows what to do next."
        raise FailedPrecondition(f"{status.error.rstrip('.')}.{hint}")
    return status


async def _print_failures(client: Client, restore: RestoreStatus) -> None:
    """Print the failed services' last output, which is read with the user's own rights."""
    if not restore.failures:
        return
    try:
        async with answer_within(client.url):
            status = await app_status(client, restore.app)
    except ClusterError as error:
        say(f"Cannot read the logs of {restore.app}: {error}")
        return
    verdict = Verdict(succeeded=False, changed=True, summary=restore.error, status=status)
    for failure in restore.failures:
        await print_failure(client, failure, verdict)


def print_undo(status: RestoreStatus, place: str | None) -> None:
    if status.undo:
        undo = app_command("restore", status.app, ("--backup", status.undo))
        hint = " (add --from, unless the cluster has a schedule)" if place else ""
        print(f"To return to the replaced data{hint}: {undo}")

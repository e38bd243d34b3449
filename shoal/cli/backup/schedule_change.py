"""Sends `shoal backup schedule` to the cluster, with a passphrase only where it needs one."""

import argparse
import os
import sys
from contextlib import suppress

from msgspec.structs import replace

from shoal.cli.backup import files
from shoal.cli.client.api import Client
from shoal.cli.client.command import run_with_client
from shoal.cli.client.waiting import reminding
from shoal.cli.confirmation import confirm_deletion, has_terminal
from shoal.cli.consent import ask_for_consent, consent_of
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import (
    BACKUP_REVOKE_PASSPHRASES,
    BACKUP_SCHEDULE_CHANGE,
    BACKUP_STATUS,
    BACKUP_UNSCHEDULE,
)
from shoal.model.api.schedule_changes import (
    ChangedSchedule,
    RetentionChange,
    ScheduleChange,
    VolumeChange,
)
from shoal.model.backups.passphrases import REVOKE_FLAG, passphrase_risk
from shoal.model.backups.verification import DEFAULT_LIMIT
from shoal.model.cluster_backups import BackupStatus, Credentials
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.units import format_size, parse_size

CHECKING = "Still waiting for the leader to check the destination"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--verify-limit",
        type=_size,
        metavar="SIZE",
        help="how much data the checks download from each volume's backups per day (default: as"
        f" before, or {format_size(DEFAULT_LIMIT)}); less takes longer to read all of it",
    )
    either = parser.add_mutually_exclusive_group()
    either.add_argument(
        "--update-passphrase",
        action="store_true",
        help="confirm another passphrase; the old one no longer opens the backups of volumes",
    )
    either.add_argument(
        REVOKE_FLAG,
        action="store_true",
        help="revoke the replaced passphrases that are still valid; needs the present one",
    )


def _size(text: str) -> int:
    try:
        return parse_size(text)
    except (ValueError, OverflowError) as error:
        raise argparse.ArgumentTypeError("expected a size such as 500MB or 5GB") from error


def read_passphrase(arguments: argparse.Namespace) -> int:
    """Set `passphrase`, to "" if the schedule's is to stay. Return an exit status."""
    arguments.passphrase = ""
    arguments.needs_passphrase = arguments.update_passphrase or arguments.to is not None
    is_offered = arguments.update_passphrase or os.environ.get(files.PASSPHRASE)
    is_open = arguments.to is not None and not is_offered
    if is_open and (status := run_with_client(arguments, _find_need)):
        return status
    if arguments.needs_passphrase:
        files.set_passphrase(arguments, is_new=True)
    return 0


async def _find_need(client: Client, arguments: argparse.Namespace) -> int:
    """No passphrase is needed at the schedule's own place."""
    present = (await client.get(BACKUP_STATUS.path(), BackupStatus)).schedule
    if present and present.destination.location.rstrip("/") == arguments.to.rstrip("/"):
        arguments.needs_passphrase = False
    return 0


async def confirmed_change(
    client: Client, arguments: argparse.Namespace, retention: RetentionChange | None = None
) -> ScheduleChange:
    """Return the change that the arguments ask for. Raise if a risky one gets no consent.

    `retention` is that of the volumes which the command selects.
    """
    destination, credentials = None, Credentials(passphrase=arguments.passphrase)
    if arguments.to is not None:
        destination, credentials = files.access_to(arguments.to, arguments)
        files.warn_of_temporary_keys(
            credentials,
            "Once they expire, backups fail: run this command again with permanent keys, and"
            " without that variable.",
        )
    change = ScheduleChange(
        cron=None if arguments.cron is None else arguments.cron.strip(),
        keep=arguments.keep,
        destination=destination,
        credentials=credentials,
        confirmed=arguments.update_passphrase,
        verify_limit=arguments.verify_limit,
        retention=retention,
        no_volumes=arguments.no_volumes,
        delete_backups=arguments.yes,
    )
    planned = await _plan(client, change)
    if await _confirm_losses(change, planned):
        change = replace(change, delete_backups=True, confirmations=planned.confirmations)
    if planned.risk and not change.confirmed:
        risk, consent = passphrase_risk(planned.risk), consent_of(arguments)
        if consent.covers(risk):  # it may still be a typing error, so the old one stays valid
            change = replace(change, accept=(risk.kind,))
        else:
            await ask_for_consent([risk], consent)
            change = replace(change, confirmed=True)
    # A new destination must not meet the old retention. Else the selection stores the new one.
    return change if destination is not None else replace(change, retention=None)


async def confirmed_selection(
    client: Client, arguments: argparse.Namespace, selection: VolumeChange
) -> VolumeChange:
    """Return a selection with the consent that its retention needs."""
    if arguments.yes:
        return replace(selection, delete_backups=True)
    change = ScheduleChange(retention=selection.retention)
    planned = await _plan(client, change)
    if not await _confirm_losses(change, planned):
        return selection
    return replace(selection, delete_backups=True, confirmations=planned.confirmations)


async def _plan(client: Client, change: ScheduleChange) -> ChangedSchedule:
    with reminding(CHECKING):
        return await _send(client, replace(change, dry_run=True))


async def _confirm_losses(change: ScheduleChange, planned: ChangedSchedule) -> bool:
    """Return whether there are losses that the user has agreed to. Raise without consent."""
    if change.delete_backups:
        return False
    losses = planned.losses
    if losses and not has_terminal():
        raise FailedPrecondition(
            f"nothing was changed, because this deletes for good: {'; '.join(losses)}. To keep"
            " them, give a higher --keep or --retention. To delete them, add --yes"
        )
    await confirm_deletion(losses, is_confirmed=False)
    return bool(losses)


async def apply(client: Client, change: ScheduleChange) -> BackupStatus:
    changed = await _send(client, change)
    if changed.risk and not change.confirmed:
        print("warning: the passphrase has changed, and the old one is kept.", file=sys.stderr)
    for note in changed.notes:
        print(printable(f"{note}."), file=sys.stderr)
    return changed.status


async def turn_off(client: Client) -> None:
    """Remove the schedule, and warn if that hides the problem of an unrevoked passphrase."""
    notes: tuple[str, ...] = ()
    with suppress(NotFound, InvalidArgument):  # there is no schedule, or no valid one
        notes = (await _send(client, ScheduleChange(dry_run=True))).notes
    await client.send("DELETE", BACKUP_UNSCHEDULE.path())
    if notes:
        print(
            "warning: an old passphrase is not revoked, and some backups open only with it or"
            " only with the new one: keep both. `shoal status` has the details once there is a"
            " schedule again.",
            file=sys.stderr,
        )


async def revoke(client: Client, arguments: argparse.Namespace) -> int:
    body, path = Credentials(passphrase=arguments.passphrase), BACKUP_REVOKE_PASSPHRASES.path()
    changed = await client.call("POST", path, ChangedSchedule, body=body)
    for note in changed.notes or ("There is no old passphrase to revoke",):
        print(printable(f"{note}."))
    return 0


async def _send(client: Client, change: ScheduleChange) -> ChangedSchedule:
    path = BACKUP_SCHEDULE_CHANGE.path()
    return await client.call("POST", path, ChangedSchedule, body=change)

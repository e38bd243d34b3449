"""Sends `shoal backup schedule` to the cluster, with a passphrase only where it needs one."""

import argparse
import os
import sys
from contextlib import suppress

from msgspec.structs import replace

from shoal.cli.backup import files
from shoal.cli.client.api import Client, UnknownRoute
from shoal.cli.client.command import run_with_client
from shoal.cli.client.version_check import require_release
from shoal.cli.confirmation import confirm, confirm_deletion, has_terminal
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import (
    BACKUP_REVOKE_PASSPHRASES,
    BACKUP_SCHEDULE,
    BACKUP_SCHEDULE_CHANGE,
    BACKUP_STATUS,
    BACKUP_UNSCHEDULE,
)
from shoal.model.api.schedule_changes import DEFAULT_KEEP, ChangedSchedule, ScheduleChange
from shoal.model.backups.passphrases import REVOKE_FLAG
from shoal.model.backups.verification import DEFAULT_LIMIT
from shoal.model.cluster_backups import BackupStatus, Credentials, ScheduleRequest, ScheduleSpec
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.formats.units import format_size, parse_size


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
        help="revoke the passphrases that were replaced without confirmation; needs the present"
        " one",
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
    """No passphrase is needed at the schedule's own place, if the manager can keep it."""
    present = (await client.get(BACKUP_STATUS.path(), BackupStatus)).schedule
    if present and present.destination.location.rstrip("/") == arguments.to.rstrip("/"):
        try:
            await _send(client, ScheduleChange(dry_run=True))
        except UnknownRoute:
            # COMPAT(peer 0.3): A manager before 0.4 cannot keep the passphrase.
            return 0
        arguments.needs_passphrase = False
    return 0


async def confirmed_change(client: Client, arguments: argparse.Namespace) -> ScheduleChange:
    """Return the change that the arguments ask for. On a terminal, ask before a risky one."""
    if arguments.verify_limit is not None:
        await require_release(client, "0.7", "--verify-limit")
    destination, credentials = None, Credentials(passphrase=arguments.passphrase)
    if arguments.to is not None:
        destination, credentials = files.access_to(arguments.to, arguments)
        files.warn_of_temporary_keys(
            credentials,
            "Once they expire, backups fail: run this command again with permanent keys, and"
            " without that variable.",
        )
    if arguments.keep is not None and has_terminal():
        present = (await client.get(BACKUP_STATUS.path(), BackupStatus)).schedule
        if present is not None and 0 < arguments.keep < present.keep:
            older = f"the cluster's backups beyond the newest {arguments.keep}"
            await confirm_deletion([older], is_confirmed=arguments.yes)
    change = ScheduleChange(
        cron=None if arguments.cron is None else arguments.cron.strip(),
        keep=arguments.keep,
        destination=destination,
        credentials=credentials,
        confirmed=arguments.update_passphrase,
        verify_limit=arguments.verify_limit,
    )
    try:
        risk = (await _send(client, replace(change, dry_run=True))).risk
    except UnknownRoute:
        # COMPAT(peer 0.3): A manager before 0.4 cannot tell the risk.
        risk = await _risk_with_older_manager(client, change)
        if risk and not change.confirmed:
            print(f"warning: {risk}", file=sys.stderr)
        return change
    if risk and not change.confirmed and has_terminal():
        await confirm([f"warning: {risk}"], "Change the passphrase?")
        return replace(change, confirmed=True)
    return change


async def _risk_with_older_manager(client: Client, change: ScheduleChange) -> str:
    _whole_request(change)
    if (await client.get(BACKUP_STATUS.path(), BackupStatus)).schedule is None:
        return ""
    return (
        "a manager runs an older Shoal, which cannot compare passphrases. If this is another"
        " one, it replaces the old one for all backups of volumes at the same place"
    )


def _whole_request(change: ScheduleChange) -> ScheduleRequest:
    if change.cron is None or change.destination is None:
        raise FailedPrecondition(
            "a manager runs an older Shoal, which cannot change a part of the schedule: give"
            " WHEN, --to and the passphrase, or upgrade it"
        )
    keep = DEFAULT_KEEP if change.keep is None else change.keep
    spec = ScheduleSpec(cron=change.cron, destination=change.destination, keep=keep)
    return ScheduleRequest(spec=spec, credentials=change.credentials)


async def apply(client: Client, change: ScheduleChange) -> BackupStatus:
    try:
        changed = await _send(client, change)
    except UnknownRoute:
        # COMPAT(peer 0.3): A manager before 0.4 takes only a whole schedule.
        request = _whole_request(change)
        return await client.call("POST", BACKUP_SCHEDULE.path(), BackupStatus, body=request)
    if changed.risk and not change.confirmed:
        print("warning: the passphrase has changed without confirmation.", file=sys.stderr)
    for note in changed.notes:
        print(printable(f"{note}."), file=sys.stderr)
    return changed.status


async def turn_off(client: Client) -> None:
    """Remove the schedule, and warn if that hides the problem of an unrevoked passphrase."""
    notes: tuple[str, ...] = ()
    # COMPAT(peer 0.3): A manager before 0.4 refuses, as any does without a schedule.
    with suppress(ClusterError):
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

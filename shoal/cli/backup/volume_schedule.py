"""The volume flags of `shoal backup schedule`."""

import argparse
import re
import sys

from shoal.cli.apps.app_selection import app_name
from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.backup.volume_status import (
    STATUS_COMMAND,
    wait_for_backups,
)
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.consent import add_consent_arguments
from shoal.model.api.routes.shoal_routes import (
    BACKUP_STATUS,
    VOLUME_BACKUPS_OFF,
    VOLUME_BACKUPS_SELECT,
    VOLUME_BACKUPS_STATUS,
)
from shoal.model.api.schedule_changes import RetentionChange, VolumeChange
from shoal.model.api.volume_backups import VolumeBackupStatus
from shoal.model.cluster_backups import BackupStatus
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.retention import Retention, check_retention

_PERIOD = re.compile(r"(hourly|daily|weekly|monthly)=([0-9]{1,9})")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    either = parser.add_mutually_exclusive_group()
    either.add_argument(
        "--volumes",
        nargs="*",
        action="extend",
        metavar="APP",
        help="back up the volumes of only these apps, or of all present and future ones, as a"
        " new schedule does; without WHEN and --to, change the existing schedule",
    )
    either.add_argument(
        "--no-volumes", action="store_true", help="back up no volumes; their backups are kept"
    )
    parser.add_argument(
        "--retention",
        type=parse_retention,
        metavar="PERIOD=N,...",
        help="for how many hours, days, weeks and months a backup of each volume is kept"
        " (default: as before, or hourly=24,daily=7,weekly=4,monthly=6); older ones are"
        " deleted",
    )
    add_consent_arguments(parser)


def parse_retention(text: str) -> dict[str, int]:
    """Return the counts by period.

    >>> parse_retention("Daily = 30, monthly=0")
    {'daily': 30, 'monthly': 0}
    """
    words = re.sub(r"\s*=\s*", "=", text[:200].lower()).replace(",", " ").split()
    counts = {found[1]: int(found[2]) for found in map(_PERIOD.fullmatch, words) if found}
    if not words or len(counts) != len(words) or len(text) > 200:
        raise argparse.ArgumentTypeError(
            "expected each of hourly, daily, weekly and monthly at most once, as in"
            " hourly=48,daily=30"
        )
    return counts


def take_back_cron(arguments: argparse.Namespace) -> None:
    """Find WHEN after `--volumes`, which takes all the words that follow it."""
    for word in list(arguments.volumes or ()) if arguments.cron is None else ():
        if word.strip().startswith("@") or len(word.split()) >= 5:
            arguments.volumes.remove(word)
            arguments.cron = word
            return


def is_asked(arguments: argparse.Namespace) -> bool:
    return arguments.volumes is not None or arguments.no_volumes or bool(arguments.retention)


async def include_by_default(client: Client, arguments: argparse.Namespace) -> None:
    """Give a new schedule the volumes of all apps, unless a flag chooses."""
    if arguments.to is None or arguments.volumes is not None or arguments.no_volumes:
        return
    if (await client.get(BACKUP_STATUS.path(), BackupStatus)).schedule is None:
        arguments.volumes = []


async def selection(client: Client, arguments: argparse.Namespace) -> VolumeChange | None:
    """Return the change that the flags ask for; None if they select nothing."""
    if arguments.no_volumes and arguments.retention:
        raise InvalidArgument("--retention is for volumes, so it cannot go with --no-volumes")
    if arguments.volumes is None and not arguments.retention:
        return None
    present = (await cluster_status(client)).selection
    if arguments.volumes is not None:
        apps = _apps(arguments.volumes)
    elif present is not None:
        apps = present.apps
    else:
        raise InvalidArgument("--retention is for volumes: add --volumes")
    retention = RetentionChange(**(arguments.retention or {}))
    check_retention(retention.applied_to(present.retention if present else Retention()))
    return VolumeChange(apps=apps, same_apps=arguments.volumes is None, retention=retention)


def _apps(words: list[str]) -> tuple[str, ...]:
    names = " ".join(words).replace(",", " ").split()
    if words and not names:
        raise InvalidArgument("--volumes got an empty name: name apps, or none for all")
    try:
        return tuple(map(app_name, names))
    except argparse.ArgumentTypeError as error:
        raise InvalidArgument(f"--volumes: {error}") from error


async def apply(client: Client, chosen: VolumeChange | None) -> None:
    if chosen is None:
        await client.send("DELETE", VOLUME_BACKUPS_OFF.path())
        return
    status = await client.call(
        "PUT", VOLUME_BACKUPS_SELECT.path(), VolumeBackupStatus, body=chosen
    )
    for app in sorted({*chosen.apps} - {volume.app for volume in status.volumes}):
        print(f"There is no app {app} with a volume yet: check its name.", file=sys.stderr)


async def cluster_status(client: Client) -> VolumeBackupStatus:
    """Return the status of all volumes."""
    return await client.get(VOLUME_BACKUPS_STATUS.path(), VolumeBackupStatus)


async def finished_status(client: Client) -> VolumeBackupStatus:
    status = await Follower(STATUS_COMMAND).ask(cluster_status, client)
    if status.selection is None:
        return status
    async with showing_copies(client):
        return await wait_for_backups(client, VOLUME_BACKUPS_STATUS.path())

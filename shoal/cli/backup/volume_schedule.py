"""The volume flags of `shoal backup schedule`."""

import argparse
import re
import sys

from msgspec.structs import replace

from shoal.cli.apps.app_selection import app_name
from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.backup.volume_status import (
    STATUS_COMMAND,
    needing_volume_backups,
    wait_for_backups,
)
from shoal.cli.client.api import Client, UnknownRoute
from shoal.cli.client.follower import Follower
from shoal.cli.confirmation import add_yes_argument, confirm_deletion, has_terminal, is_wanted
from shoal.model.api.repositories import Retention, check_retention
from shoal.model.api.routes.shoal_routes import (
    VOLUME_BACKUPS_OFF,
    VOLUME_BACKUPS_SELECT,
    VOLUME_BACKUPS_STATUS,
)
from shoal.model.api.volume_backups import VolumeBackupStatus, VolumeSelection
from shoal.model.errors import InvalidArgument

_PERIOD = re.compile(r"(hourly|daily|weekly|monthly)=([0-9]{1,9})")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    either = parser.add_mutually_exclusive_group()
    either.add_argument(
        "--volumes",
        nargs="*",
        action="extend",
        metavar="APP",
        help="also back up the volumes of these apps, or of all present and future ones;"
        " without WHEN and --to, change the existing schedule",
    )
    either.add_argument(
        "--no-volumes", action="store_true", help="stop backing up volumes; backups are kept"
    )
    parser.add_argument(
        "--retention",
        type=parse_retention,
        metavar="PERIOD=N,...",
        help="for how many hours, days, weeks and months a backup of each volume is kept"
        " (default: hourly=24,daily=7,weekly=4,monthly=6); older ones are deleted",
    )
    add_yes_argument(parser)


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


async def offer(client: Client, arguments: argparse.Namespace) -> None:
    """On a terminal, ask whether to add `--volumes` to a schedule that would have none."""
    if arguments.to is None or is_asked(arguments) or arguments.yes or not has_terminal():
        return
    if (status := await cluster_status(client)) is None or status.selection is not None:
        return
    lines = ["Without --volumes, this schedule saves no app's data."]
    if await is_wanted(lines, "Also back up the volumes of all apps?"):
        arguments.volumes = []


async def selection(client: Client, arguments: argparse.Namespace) -> VolumeSelection | None:
    """Return the present selection as the flags change it; None if they select nothing."""
    if arguments.no_volumes and arguments.retention:
        raise InvalidArgument("--retention is for volumes, so it cannot go with --no-volumes")
    if arguments.volumes is None and not arguments.retention:
        return None
    with needing_volume_backups(client):
        present = (await client.get(VOLUME_BACKUPS_STATUS.path(), VolumeBackupStatus)).selection
    before = present.retention if present is not None else None
    if arguments.volumes is not None:
        retention = present.retention if present is not None else Retention()
        present = VolumeSelection(apps=_apps(arguments.volumes), retention=retention)
    if present is None:
        raise InvalidArgument("--retention is for volumes: add --volumes")
    retention = replace(present.retention, **(arguments.retention or {}))
    check_retention(retention)
    if lost := [
        f"{period} backups of volumes beyond the newest {count}, after the next backup"
        for period, count in (arguments.retention or {}).items()
        if before is not None and count < getattr(before, period)
    ]:
        await confirm_deletion(lost, is_confirmed=arguments.yes)
    return replace(present, retention=retention)


def _apps(words: list[str]) -> tuple[str, ...]:
    names = " ".join(words).replace(",", " ").split()
    if words and not names:
        raise InvalidArgument("--volumes got an empty name: name apps, or none for all")
    try:
        return tuple(map(app_name, names))
    except argparse.ArgumentTypeError as error:
        raise InvalidArgument(f"--volumes: {error}") from error


async def apply(client: Client, chosen: VolumeSelection | None) -> None:
    with needing_volume_backups(client):
        if chosen is None:
            await client.send("DELETE", VOLUME_BACKUPS_OFF.path())
            return
        path = VOLUME_BACKUPS_SELECT.path()
        status = await client.call("PUT", path, VolumeBackupStatus, body=chosen)
    for app in sorted({*chosen.apps} - {volume.app for volume in status.volumes}):
        print(f"There is no app {app} with a volume yet: check its name.", file=sys.stderr)


async def cluster_status(client: Client) -> VolumeBackupStatus | None:
    """Return the status of all volumes."""
    # COMPAT(peer 0.2): None from a manager before 0.3.
    try:
        return await client.get(VOLUME_BACKUPS_STATUS.path(), VolumeBackupStatus)
    except UnknownRoute:
        return None


async def finished_status(client: Client) -> VolumeBackupStatus | None:
    status = await Follower(STATUS_COMMAND).ask(cluster_status, client)
    if status is None or status.selection is None:
        return status
    async with showing_copies(client):
        return await wait_for_backups(client, VOLUME_BACKUPS_STATUS.path())

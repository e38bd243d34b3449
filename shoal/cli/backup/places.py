"""Chooses one of the cluster backups that a schedule has written to a directory or prefix."""

import argparse
import asyncio
import os
import posixpath
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from datetime import datetime, timedelta
from typing import NamedTuple

from shoal.cli.backup.files import access_to
from shoal.cli.confirmation import ask, has_terminal
from shoal.cli.times import parse_time
from shoal.common.backup.file_names import PREFIX, parse_name
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.cluster_backups import Credentials, Destination, is_s3_url
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.wording import ago, counted, utc_text

_CLOCK_SKEW = timedelta(hours=1)


class ClusterBackup(NamedTuple):
    """A file of a schedule; `cluster` is the start of the cluster's ID."""

    taken_at: datetime
    cluster: str
    location: str


def add_choice_arguments(
    parser: argparse.ArgumentParser,
    when: str = "if FILE is the directory or s3:// prefix of a schedule",
) -> None:
    parser.add_argument(
        "--at",
        metavar="TIME",
        help=f"{when}: the newest backup there"
        " up to a time, as for `shoal app restore` (default: the newest)",
    )
    parser.add_argument(
        "--cluster-id",
        metavar="ID",
        type=str.strip,
        help="whose backup to take, if that place has several clusters' backups",
    )


def backups_among(place: str, names: Iterable[str]) -> Iterator[ClusterBackup]:
    for name in names:
        if (parsed := parse_name(name)) is not None:
            yield ClusterBackup(parsed[1], parsed[0], posixpath.join(place, name))


def newest_of(backups: Sequence[ClusterBackup]) -> ClusterBackup:
    """Skip those from the future: a schedule keeps the files of a clock that was ahead.

    If all are, it is this machine's clock that is wrong.
    """
    limit = SystemClock().now() + _CLOCK_SKEW
    return max([backup for backup in backups if backup.taken_at <= limit] or backups)


def choose_backup(
    place: str, backups: Sequence[ClusterBackup], at: datetime | None, cluster: str
) -> ClusterBackup:
    """Return the newest backup up to `at`. Never guess between clusters."""
    if not backups:
        raise NotFound(
            f"{place} has no scheduled backup of a cluster: name the place that `shoal backup"
            " schedule --to` was given, or a backup's file"
        )
    own = [b for b in backups if b.cluster.startswith(cluster) or cluster.startswith(b.cluster)]
    if not own:
        raise NotFound(
            f"{place} has no backup of cluster {cluster[:80]!r}. It has:{_listing(backups)}"
        )
    if len({backup.cluster for backup in own}) > 1:
        raise InvalidArgument(
            f"{place} has backups of several clusters: choose one with --cluster-id ID"
            + _listing(own)
        )
    if not (earlier := [backup for backup in own if at is None or backup.taken_at <= at]):
        first = utc_text(min(own).taken_at)
        raise NotFound(f"{place} has no backup that old; the cluster's first is of {first}")
    if (chosen := newest_of(earlier)) != (last := max(earlier)):
        print(
            f"warning: skipped {last.location}, whose time is in the future. If this machine's"
            " clock is wrong, correct it, or name that file.",
            file=sys.stderr,
        )
    return chosen


def _listing(backups: Sequence[ClusterBackup]) -> str:
    by_cluster: dict[str, list[datetime]] = {}
    for backup in sorted(backups, reverse=True):
        by_cluster.setdefault(backup.cluster, []).append(backup.taken_at)
    return "".join(
        f"\n  {cluster}  {counted(len(times), 'backup')}, the newest of {utc_text(times[0])}"
        for cluster, times in by_cluster.items()
    )


async def find_backup(
    destination: Destination,
    credentials: Credentials,
    at: datetime | None = None,
    cluster: str = "",
) -> ClusterBackup:
    """List a schedule's place, and choose as `choose_backup` does. It reads no file."""
    async with open_storage(destination, credentials, SystemClock()) as storage:
        names = await storage.names(PREFIX)
    place = destination.location
    backups = list(backups_among(place, names))
    if not cluster and len({backup.cluster for backup in backups}) > 1 and has_terminal():
        cluster = await _ask_for_cluster(place, backups)
    return choose_backup(place, backups, at, cluster)


async def _ask_for_cluster(place: str, backups: Sequence[ClusterBackup]) -> str:
    listing = f"{place} has backups of several clusters:{_listing(backups)}"
    answer = await ask(listing.splitlines(), "Which one? Type the start of its ID: ")
    if not answer:
        raise FailedPrecondition("cancelled")
    return answer


async def choose_file(
    arguments: argparse.Namespace, *, allows_time_for_file: bool = False
) -> None:
    """If FILE is a schedule's place, replace it with a backup there, and say which."""
    now, place = SystemClock().now(), arguments.file
    at = None if arguments.at is None else parse_time(arguments.at, now)
    if arguments.cluster_id == "":
        raise InvalidArgument("--cluster-id is empty: leave it out to list the clusters")
    if not await _is_place(arguments):
        if (at is not None and not allows_time_for_file) or arguments.cluster_id:
            raise InvalidArgument(
                "--at and --cluster-id choose among the backups in a directory or s3:// prefix,"
                f" and {place} is none: name the schedule's place, or leave them out"
            )
        return
    backup = await find_backup(*access_to(place, arguments), at, arguments.cluster_id or "")
    limit = "" if at is None else f" up to {utc_text(at)}"
    print(
        f"Using the newest backup{limit}: {backup.location} ({ago(backup.taken_at, now)})",
        flush=True,
    )
    arguments.file = backup.location


async def _is_place(arguments: argparse.Namespace) -> bool:
    file: str = arguments.file
    if not is_s3_url(file):
        return file != "-" and await asyncio.to_thread(os.path.isdir, file)
    directory, name = posixpath.split(file)
    if not name or not is_s3_url(directory):
        return True
    # Reading comes first, because a key for one file may not be allowed to list.
    async with open_storage(*access_to(directory, arguments), SystemClock()) as storage:
        try:
            async with aclosing(storage.read(name)) as content:
                await anext(content, b"")
        except FailedPrecondition:
            with suppress(FailedPrecondition):  # reading the file reports its own error
                return bool(await storage.names(f"{name}/{PREFIX}"))
    return False

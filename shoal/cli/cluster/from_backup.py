"""`shoal cluster create --from`: reads the backup, and makes the first manager from it."""

import argparse
import asyncio
import os
import posixpath
import sys
from datetime import datetime

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.backup import files, places
from shoal.cli.backup.passphrases import OLD_PASSPHRASE, choose_passphrases
from shoal.cli.backup.snapshot_facts import SnapshotFacts, facts_of
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.cluster.enrollment import Recruit
from shoal.cli.cluster.installation.checks import Objection
from shoal.cli.times import parse_time
from shoal.common.backup.file_names import parse_name
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.api.routes.shoal_routes import RECREATE, RECREATION_STATUS
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.recreation import Origin, RecreationStatus
from shoal.model.cluster_backups import is_s3_url
from shoal.model.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
)

_REPOSITORIES = ("volumes/", "apps/")
_FLAGS = ("at", "cluster_id", "take_over", "host_dir", "s3_endpoint", "s3_region", "s3_ca")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--from",
        dest="file",
        metavar="PLACE",
        help="bring a lost cluster back from its backups: the directory or s3:// prefix of its"
        " schedule, or one backup's file. A backup from before a change of the passphrase also"
        f" needs the earlier passphrase, from {OLD_PASSPHRASE} or a prompt",
    )
    places.add_choice_arguments(parser, "with --from")
    parser.add_argument(
        "--host-dir",
        metavar="DIR",
        help="with --from a directory: its path on the new managers (default: the same)",
    )
    parser.add_argument(
        "--take-over",
        action="store_true",
        help="with --from: the old cluster is gone, so start backups and cron jobs at the end",
    )
    files.add_s3_arguments(parser)


def prepare(arguments: argparse.Namespace) -> None:
    """Check the flags and get the passphrase. Call it before the event loop runs."""
    if arguments.file is None:
        for name in _FLAGS:
            if vars(arguments)[name]:
                raise InvalidArgument(f"--{name.replace('_', '-')} needs --from PLACE")
        return
    if arguments.file.strip() in ("", "-"):
        raise InvalidArgument("--from needs a directory, an s3:// prefix or a backup's file")
    is_remote = is_s3_url(arguments.file)
    if arguments.host_dir is not None and (is_remote or not arguments.host_dir.startswith("/")):
        raise InvalidArgument(
            "--host-dir needs an absolute path, and a --from that is not in S3"
        )
    if not is_remote and not os.path.exists(arguments.file):
        raise NotFound(
            f"this machine has no {arguments.file}. If only the hosts have that directory, copy"
            " its newest .backup file here, and give that with --from and --host-dir DIR"
        )
    files.set_passphrase(arguments)


class Backup(Struct, frozen=True, kw_only=True):
    """A decrypted backup, and where the new cluster finds its images and volumes.

    Attributes:
        local_directory: this machine's path of the place, if that is a directory.
        folders: the folders of repositories that the place has.
    """

    file: str
    facts: SnapshotFacts
    snapshot: bytes
    origin: Origin
    local_directory: str = ""
    folders: tuple[str, ...] = ()

    async def found(self, client: Client, address: str) -> None:
        """Make a host that is in its mesh the first manager."""
        body = msgspec.json.encode(self.origin) + b"\n" + self.snapshot
        await client.send("POST", RECREATE.path(), body=body, query={"advertise": address})

    async def check_continues(self, client: Client, host: str) -> None:
        """Refuse a manager whose cluster an earlier run has not made from this backup's."""
        status = await Follower().ask(read_status, client)
        if status is None or status.cluster_id != self.facts.cluster_id:
            raise FailedPrecondition(
                f"{host} is a node of a cluster that was not created from these backups: name"
                " hosts that are in no cluster. No host was changed."
            )

    async def objections_to_manager(self, recruit: Recruit) -> list[Objection]:
        """Any manager can become the leader, which reads a directory from its own disk."""
        if not self.local_directory or self.origin.source is None:
            return []
        directory = self.origin.source.destination.location
        # After a take-over, the file may have expired.
        file = () if recruit.is_node else (posixpath.basename(self.file),)
        for name in (*self.folders, *file):
            test = ("test", "-e", posixpath.join(directory, name))
            if (await recruit.host.attempt(test, as_root=True)).status:
                text = (
                    f"as a manager it reads the backups from its own {directory}, which lacks"
                    f" {name} there.\n  Mount {self.local_directory} there, or copy it with"
                    " `rsync -a`. If it has another path on the hosts, add --host-dir DIR."
                )
                return [Objection(recruit.name, "", text)]
        return []

    async def objections_to_node(self, recruit: Recruit) -> list[Objection]:
        """The package needs restic, but a Shoal that was installed otherwise may lack it."""
        search = ("sh", "-c", "command -v restic")
        if self.origin.source is None or not recruit.facts.shoal_version:
            return []
        if not (await recruit.host.attempt(search, as_root=True)).status:
            return []
        text = "restic, which reads the backups, is missing.\n  Run `apt-get install restic`."
        return [Objection(recruit.name, "", text)]


async def read_status(client: Client) -> RecreationStatus | None:
    return await client.get(RECREATION_STATUS.path(), RecreationStatus | None)  # type: ignore[arg-type]


async def read_backup(arguments: argparse.Namespace) -> Backup:
    """Choose and decrypt the backup. No host is contacted."""
    given, host_dir = arguments.file, arguments.host_dir
    at = None if arguments.at is None else parse_time(arguments.at, SystemClock().now())
    await places.choose_file(arguments, allows_time_for_file=True)
    of_file, current = await choose_passphrases(arguments)
    arguments.passphrase = of_file
    snapshot = await files.read_cluster_backup(arguments)
    arguments.passphrase = current
    _warn_of_newer_file(arguments.file, at)
    facts = await asyncio.to_thread(facts_of, snapshot, arguments.file)
    place = posixpath.dirname(arguments.file)
    if not (is_remote := is_s3_url(place)):
        place = await asyncio.to_thread(os.path.abspath, place)
    folders = await _repositories_beside(arguments, place)
    destination, credentials = files.access_to(place, arguments)
    destination = replace(destination, location=host_dir or place)
    is_source = folders or host_dir or (is_remote and given != arguments.file)
    source = BackupSource(destination=destination, credentials=credentials)
    if is_source:
        files.warn_of_temporary_keys(
            credentials,
            "Once they expire, the restore and the new cluster's backups fail: use permanent"
            " keys, now or later with `shoal backup schedule --to`.",
        )
    return Backup(
        file=arguments.file,
        facts=facts,
        snapshot=snapshot,
        origin=Origin(source=source, at=at)
        if is_source
        else Origin(at=at, passphrase="" if current == of_file else current),
        local_directory="" if is_remote else place,
        folders=folders,
    )


def _warn_of_newer_file(file: str, at: datetime | None) -> None:
    if at is not None and (parsed := parse_name(posixpath.basename(file))) and parsed[1] > at:
        print(
            "warning: the named file is newer than --at, which applies only to the volumes. For"
            " the cluster's state of that time, give --from the file's directory.",
            file=sys.stderr,
        )


async def _repositories_beside(arguments: argparse.Namespace, place: str) -> tuple[str, ...]:
    """Return none for a backup that was taken by hand: it may have its own passphrase."""
    if parse_name(posixpath.basename(arguments.file)) is None:
        return ()
    async with open_storage(*files.access_to(place, arguments), SystemClock()) as storage:
        try:
            return tuple([name for name in _REPOSITORIES if await storage.folders(name)])
        except FailedPrecondition:  # a key for one file may not be allowed to list
            return ()

"""`shoal cluster create --from`: reads the backup, and makes the first manager from it."""

import argparse
import os
import posixpath
import shlex

import msgspec
from msgspec import Struct

from shoal.cli.backup import files, places
from shoal.cli.backup.restore_time import parse_time
from shoal.cli.backup.volume_status import patiently
from shoal.cli.client.api import Client, UnknownRoute
from shoal.cli.cluster.checks import Objection
from shoal.cli.cluster.enrollment import Recruit
from shoal.common.backup import s3
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.api.shoal_routes import RECREATE, RECREATION_STATUS
from shoal.model.api.volume_backups import BackupSource
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.recreation import Origin, RecreationStatus

_REPOSITORIES = ("volumes/", "apps/")
_FLAGS = ("at", "cluster_id", "take_over", "host_dir", "s3_endpoint", "s3_region", "s3_ca")
_NO_MANAGER = "not a swarm manager"
"""How a host before 0.4 that is in no cluster answers a route that it lacks."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--from",
        dest="file",
        metavar="PLACE",
        help="bring a lost cluster back from its backups: the directory or s3:// prefix of its"
        " schedule, or one backup's file",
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
    elif arguments.file.strip() in ("", "-"):
        raise InvalidArgument("--from needs a directory, an s3:// prefix or a backup's file")
    else:
        arguments.passphrase = files.ask_passphrase(is_new=False)


class Backup(Struct, frozen=True, kw_only=True):
    """A decrypted backup, and where the new cluster finds its images and volumes.

    Attributes:
        local_directory: this machine's path of the place, if that is a directory.
    """

    file: str
    cluster_id: str
    snapshot: bytes
    origin: Origin
    local_directory: str = ""

    async def found(self, client: Client, address: str) -> None:
        """Make a host that is in its mesh the first manager."""
        body = msgspec.json.encode(self.origin) + b"\n" + self.snapshot
        try:
            await client.send("POST", RECREATE.path(), body=body, query={"advertise": address})
        except (UnknownRoute, Unavailable) as error:
            if isinstance(error, Unavailable) and _NO_MANAGER not in str(error):
                raise
            raise FailedPrecondition(
                "its Shoal is too old for --from: leave out --package, or upgrade it"
            ) from error

    async def check_continues(self, client: Client, host: str) -> None:
        """Refuse a manager whose cluster an earlier run has not made from this backup's."""
        try:
            status = await patiently(lambda: read_status(client))
        except UnknownRoute:
            status = None
        if status is None or status.cluster_id != self.cluster_id:
            raise FailedPrecondition(
                f"{host} is a node of a cluster that was not created from these backups: name"
                " hosts that are in no cluster. No host was changed."
            )

    async def objections_to_manager(self, recruit: Recruit) -> list[Objection]:
        """Any manager can become the leader, which reads a directory from its own disk."""
        if not self.local_directory or self.origin.source is None:
            return []
        directory = self.origin.source.destination.location
        wanted = [name for name in _REPOSITORIES if os.path.isdir(self._local(name))]  # noqa: ASYNC240
        for name in (*wanted, posixpath.basename(self.file)):
            test = ("test", "-e", posixpath.join(directory, name))
            if (await recruit.host.attempt(test, as_root=True)).status:
                copy = (
                    "rsync",
                    "-a",
                    "--mkpath",
                    self._local(""),
                    f"{recruit.name}:{directory}",
                )
                text = (
                    f"it would be a manager, and managers read the backups from their own"
                    f" {directory}, which lacks {name} there.\n  Mount the directory, or copy"
                    f" it: `{shlex.join(copy)}`. If it has another path there, add --host-dir."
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

    def _local(self, name: str) -> str:
        return posixpath.join(self.local_directory, name)


async def read_status(client: Client) -> RecreationStatus | None:
    return await client.get(RECREATION_STATUS.path(), RecreationStatus | None)  # type: ignore[arg-type]


async def read_backup(arguments: argparse.Namespace) -> Backup:
    """Choose and decrypt the backup. No host is contacted."""
    given, now = arguments.file, SystemClock().now()
    at = None if arguments.at is None else parse_time(arguments.at, now)
    await places.choose_file(arguments, allows_time_for_file=True)
    snapshot = await files.read_cluster_backup(arguments)
    cluster_id = files.cluster_in(snapshot, arguments.file)
    place = posixpath.dirname(arguments.file)
    is_remote = s3.is_url(place)
    place = place if is_remote else os.path.abspath(place)  # noqa: ASYNC240
    destination, credentials = files.access_to(place, arguments)
    is_named_bucket = is_remote and given != arguments.file
    is_source = is_named_bucket or await _has_repositories(arguments, place)
    if arguments.host_dir is not None:
        if is_remote or not is_source or not arguments.host_dir.startswith("/"):
            raise InvalidArgument(
                "--host-dir is the absolute path on the managers of a directory with backups"
                f" of volumes or images, and {place} is to be that directory here"
            )
        destination = msgspec.structs.replace(destination, location=arguments.host_dir)
    source = BackupSource(destination=destination, credentials=credentials)
    return Backup(
        file=arguments.file,
        cluster_id=cluster_id,
        snapshot=snapshot,
        origin=Origin(source=source if is_source else None, at=at),
        local_directory="" if is_remote else place,
    )


async def _has_repositories(arguments: argparse.Namespace, place: str) -> bool:
    """Whether a file is in its schedule's place. One that was saved by hand is not."""
    if not any(places.backups_among(place, [posixpath.basename(arguments.file)])):
        return False
    async with open_storage(*files.access_to(place, arguments), SystemClock()) as storage:
        try:
            return any([await storage.folders(folder) for folder in _REPOSITORIES])
        except FailedPrecondition:  # a key for one file may not be allowed to list
            return False

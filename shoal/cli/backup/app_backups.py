"""`shoal app backup` and `shoal app backups`."""

import argparse
from collections.abc import Sequence

from shoal.cli.apps.app_selection import (
    add_app_argument,
    add_optional_app,
    app_flag,
    selected_app,
)
from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.backup import files
from shoal.cli.backup.volume_status import (
    check_definitions,
    check_gaps,
    check_volumes,
    failing,
    print_uncovered,
    print_volumes,
    reasons_of,
    wait_for_backups,
)
from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import (
    APP_BACKUP_CREATE,
    APP_BACKUP_LIST,
    APP_BACKUP_SEARCH,
    APP_BACKUP_STATUS,
)
from shoal.model.api.volume_backups import (
    AppBackup,
    BackupRequest,
    BackupSource,
    VolumeBackup,
    VolumeBackupStatus,
    is_same_volume,
)
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import format_size
from shoal.model.formats.wording import utc_text


def add_commands(commands: Subcommands) -> None:
    take = add_parser(commands, "backup", "back up an app's volumes and definition now")
    set_action(take, _back_up)
    add_volume_argument(take)
    take.add_argument(
        "--fresh",
        action="store_true",
        help="also back up a new volume whose name has backups of earlier data",
    )
    listing = add_parser(commands, "backups", "list the backups of an app's volumes")
    set_action(listing, _list, prepare=_read_source)
    add_json_argument(listing)
    add_source_arguments(listing)


def add_parser(commands: Subcommands, name: str, meaning: str) -> argparse.ArgumentParser:
    parser = add_command(commands, name, meaning)
    add_optional_app(parser)
    add_app_argument(parser)
    return parser


def add_volume_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--volume",
        dest="volumes",
        action="append",
        default=[],
        type=str.strip,
        metavar="VOLUME",
        help="only this volume; can be repeated",
    )


def add_source_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--from",
        dest="place",
        metavar="PLACE",
        help="a directory on the leader, or s3://BUCKET/PATH (default: that of the schedule)",
    )
    files.add_s3_arguments(parser)


def named_source(arguments: argparse.Namespace) -> BackupSource | None:
    """Return the storage of `--from`. It may prompt, so call it before the event loop runs."""
    if arguments.place is None:
        if arguments.s3_endpoint or arguments.s3_region or arguments.s3_ca:
            raise InvalidArgument("the --s3-... flags need --from s3://BUCKET/PATH")
        return None
    files.set_passphrase(arguments)
    destination, credentials = files.access_to(arguments.place, arguments)
    return BackupSource(destination=destination, credentials=credentials)


async def named_app(client: Client, arguments: argparse.Namespace) -> str:
    """Return the app of the command, which need not be deployed."""
    if arguments.app and app_flag(arguments) not in ("", arguments.app):
        raise InvalidArgument(f"name one app, not {arguments.app} and {app_flag(arguments)}")
    return str(arguments.app or await selected_app(client, arguments))


async def _back_up(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments)

    def is_named(volume: VolumeBackup) -> bool:
        named = (is_same_volume(text, app, volume.volume) for text in arguments.volumes)
        return not arguments.volumes or any(named)

    request = BackupRequest(
        volumes=tuple(arguments.volumes), fresh=arguments.fresh, with_definition=True
    )
    await client.send("POST", APP_BACKUP_CREATE.path(app=app), body=request)
    async with showing_copies(client, app):
        status = await wait_for_backups(client, APP_BACKUP_STATUS.path(app=app), is_named)
    if status.volumes:
        print_volumes(status, filter(is_named, status.volumes))
    print_uncovered(status)
    check_volumes(filter(is_named, status.volumes))
    check_definitions(status)
    if not arguments.volumes:
        check_gaps(status)
    if status.definitions and not status.volumes:
        print(f"Backed up the definition of {app}, which has no volumes.")
    return 0


def _read_source(arguments: argparse.Namespace) -> None:
    arguments.source = named_source(arguments)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments)
    route = APP_BACKUP_LIST if arguments.source is None else APP_BACKUP_SEARCH
    path = route.path(app=app)
    backups = await client.call(route.method, path, list[AppBackup], body=arguments.source)
    if arguments.json:
        print_json(backups)
        return 0
    if backups:
        print_table(("ID", "TAKEN", "REASON", "SIZE", "VOLUMES"), map(_row, backups))
        _print_doubts(backups)
    status = await client.get(APP_BACKUP_STATUS.path(app=app), VolumeBackupStatus)
    own = status.definitions if arguments.source is None else ()
    if not backups:
        saved_at = next((definition.saved_at for definition in own), None)
        more = (
            f" of volumes; its definition is saved as of {utc_text(saved_at)}"
            if saved_at
            else ""
        )
        print(f"App {app} has no backups{more}.")
    for reason in reasons_of(failing(status.volumes)) if arguments.source is None else ():
        print(printable(f"Warning: {reason}"))
    return 0


def _print_doubts(backups: Sequence[AppBackup]) -> None:
    """Print the reason for the newest doubted backup of each volume."""
    newest = {
        volume.volume: f"Backup {backup.id} of {volume.volume} may be damaged: {volume.doubt}"
        for backup in reversed(backups)
        for volume in backup.volumes
        if volume.doubt
    }
    for line in newest.values():
        print(printable(line))


def _row(backup: AppBackup) -> tuple[str, ...]:
    names = (
        f"{volume.volume} ({volume.method}{', may be damaged' if volume.doubt else ''})"
        for volume in backup.volumes
    )
    size = format_size(sum(volume.size for volume in backup.volumes))
    return backup.id, utc_text(backup.taken_at), backup.reason, size, ", ".join(names)

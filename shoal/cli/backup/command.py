"""`shoal backup FILE`, and `shoal backup verify|schedule|now|status|off`."""

import argparse
import asyncio
import difflib
from collections.abc import AsyncIterator

import msgspec

from shoal.cli.backup import files, volume_schedule
from shoal.cli.backup.restore import describe
from shoal.cli.backup.volume_status import check_volumes, failing, print_status
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.model.api.shoal_routes import (
    BACKUP_CREATE,
    BACKUP_RUN,
    BACKUP_SCHEDULE,
    BACKUP_STATUS,
    BACKUP_UNSCHEDULE,
    BACKUP_VERIFY,
)
from shoal.model.api.volume_backups import VolumeBackupStatus
from shoal.model.backup import (
    BackupStatus,
    Credentials,
    ScheduleRequest,
    ScheduleSpec,
    Verification,
)
from shoal.model.errors import FailedPrecondition, InvalidArgument

_COMMANDS = {
    "create": "write a backup; `shoal backup FILE` is short for this",
    "verify": "restore a backup into a temporary store and compare it",
    "schedule": "schedule regular backups on the leader, and take the first one now",
    "now": "run the scheduled backup now",
    "status": "show the last backup of the cluster and of each volume; fails if overdue",
    "off": "remove the schedule; existing backups are kept",
}
_POLL_SECONDS = 0.2
_KEEP = 14


def with_implied_command(words: list[str]) -> list[str]:
    """Turn `backup FILE` into `backup create FILE`."""
    if len(words) == 1 or set(words) & {*_COMMANDS, "-h", "--help"}:
        return words
    return [words[0], "create", *words[1:]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    subparsers = parser.add_subparsers(metavar="FILE | COMMAND", required=True)
    commands = {
        name: subparsers.add_parser(name, help=text) for name, text in _COMMANDS.items()
    }
    actions = (_create, _verify, _schedule, _now, _status, _off)
    for command, action in zip(commands.values(), actions, strict=True):
        add_connection_arguments(command)
        command.set_defaults(action=action)
    files.add_file_arguments(commands["create"])
    files.add_file_arguments(commands["verify"])
    schedule = commands["schedule"]
    schedule.add_argument(
        "cron", nargs="?", metavar="WHEN", help="such as '0 3 * * *' (UTC) or @hourly"
    )
    schedule.add_argument(
        "--to",
        metavar="PLACE",
        help="a directory on the leader, or s3://BUCKET/PATH",
    )
    schedule.add_argument(
        "--keep",
        type=int,
        metavar="N",
        help=f"number of backups of the cluster to keep (default: {_KEEP})",
    )
    volume_schedule.add_arguments(schedule)
    files.add_s3_arguments(schedule)
    schedule.set_defaults(usage_error=schedule.error)
    commands["status"].add_argument("--json", action="store_true", help="print JSON")


def run(arguments: argparse.Namespace) -> int:
    action = arguments.action
    if action is _create:
        _refuse_mistyped_command(arguments.file)
    if action is _schedule and _changes_only_volumes(arguments):
        return run_with_client(arguments, _select_volumes)
    if action in (_create, _verify, _schedule):
        arguments.passphrase = files.ask_passphrase(is_new=action is not _verify)
    return run_with_client(arguments, action, needs_manager=action is not _verify)


def _changes_only_volumes(arguments: argparse.Namespace) -> bool:
    """Check the arguments of `schedule`; without WHEN and --to, it keeps the schedule."""
    volume_schedule.take_back_cron(arguments)
    required = {"WHEN": arguments.cron, "--to": arguments.to}
    s3 = (arguments.s3_endpoint, arguments.s3_region, arguments.s3_ca)
    is_kept = {*required.values(), arguments.keep} == {None} and not any(s3)
    if is_kept and volume_schedule.is_asked(arguments):
        return True
    if missing := [name for name, value in required.items() if value is None]:
        arguments.usage_error(f"the following arguments are required: {', '.join(missing)}")
    return False


def _refuse_mistyped_command(file: str) -> None:
    words = (*_COMMANDS, "list", "ls", "restore")
    if file.isalpha() and difflib.get_close_matches(file.lower(), words, cutoff=0.8):
        raise InvalidArgument(
            f"{file} is not one of {', '.join(_COMMANDS)}; for a file of that name use ./{file}"
        )


async def _create(client: Client, arguments: argparse.Namespace) -> int:
    body = Credentials(passphrase=arguments.passphrase)

    async def content() -> AsyncIterator[bytes]:
        """Request the backup lazily, so it is not recorded unless the file opens."""
        yield await client.send("POST", BACKUP_CREATE.path(), body=body)

    await files.write_file(arguments, content())
    return 0


async def _verify(client: Client, arguments: argparse.Namespace) -> int:
    async with files.open_file(arguments) as content:
        if not await files.is_of_cluster(content):
            size = 0
            async for chunk in content:
                size += len(chunk)
            print(f"Backup of a volume: all {size} bytes are intact.")
            return 0
        snapshot = b"".join([chunk async for chunk in content])
    result = await client.call("POST", BACKUP_VERIFY.path(), Verification, body=snapshot)
    print(describe(result.contents))
    print(f"Test restore succeeded: all {result.contents.keys} keys match.")
    if result.differences is None:
        print("Not compared with the running cluster: this node is not one of its managers.")
    elif result.differences:
        print("Changes since the backup:", *result.differences, sep="\n  ")
    else:
        print(
            "The running cluster has the same nodes, services, networks, secrets and configs."
        )
    if result.has_old_ca:
        raise FailedPrecondition(
            "the CA has changed since this backup, so nodes would not reconnect: take a new"
            " backup"
        )
    return 0


async def _schedule(client: Client, arguments: argparse.Namespace) -> int:
    destination, credentials = files.access_to(arguments.to, arguments)
    spec = ScheduleSpec(
        cron=arguments.cron.strip(),
        destination=destination,
        keep=_KEEP if arguments.keep is None else arguments.keep,
    )
    request = ScheduleRequest(spec=spec, credentials=credentials)
    selection = await volume_schedule.selection(client, arguments)
    if arguments.no_volumes:
        await volume_schedule.apply(client, None)
    status = await client.call("POST", BACKUP_SCHEDULE.path(), BackupStatus, body=request)
    if selection is not None:
        await volume_schedule.apply(client, selection)
    return await _wait_for_backup(client, status)


async def _select_volumes(client: Client, arguments: argparse.Namespace) -> int:
    await volume_schedule.apply(client, await volume_schedule.selection(client, arguments))
    volumes = await volume_schedule.finished_status(client)
    return _print(await client.get(BACKUP_STATUS.path(), BackupStatus), volumes)


async def _now(client: Client, _: argparse.Namespace) -> int:
    return await _wait_for_backup(
        client, await client.call("POST", BACKUP_RUN.path(), BackupStatus)
    )


async def _wait_for_backup(client: Client, before: BackupStatus) -> int:
    status = before
    while status.is_due and status.due_at == before.due_at and not status.error:
        if status.overdue and not before.overdue:
            break
        await asyncio.sleep(_POLL_SECONDS)
        status = await client.get(BACKUP_STATUS.path(), BackupStatus)
    return _print(status, await volume_schedule.finished_status(client))


async def _status(client: Client, arguments: argparse.Namespace) -> int:
    status = await client.get(BACKUP_STATUS.path(), BackupStatus)
    volumes = await volume_schedule.cluster_status(client)
    if not arguments.json:
        return _print(status, volumes)
    print(msgspec.json.encode(msgspec.to_builtins(status) | {"Volumes": volumes}).decode())
    return 1 if status.overdue or (volumes and failing(volumes.volumes)) else 0


async def _off(client: Client, _: argparse.Namespace) -> int:
    await client.send("DELETE", BACKUP_UNSCHEDULE.path())
    print("No backups are scheduled.")
    return 0


def _print(status: BackupStatus, volumes: VolumeBackupStatus | None) -> int:
    if (spec := status.schedule) is None:
        print("Schedule: none")
    else:
        print(f"Schedule: {spec.cron}, to {spec.destination.location}, keeping {spec.keep}")
        print(f"Next:     {status.due_at:%Y-%m-%d %H:%M:%S} UTC")
    if status.last_at is None:
        print("Last:     never")
    else:
        where = status.last_location or "by hand"
        print(f"Last:     {status.last_at:%Y-%m-%d %H:%M:%S} UTC, {where}")
    if volumes is not None:
        print_status(volumes)
    if status.overdue:
        raise FailedPrecondition(status.overdue)
    check_volumes(volumes.volumes if volumes is not None else ())
    return 0

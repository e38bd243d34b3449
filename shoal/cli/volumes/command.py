"""`shoal volume`, and its commands `backup`, `restore`, `move` and `use`."""

import argparse
import sys
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from shlex import join

from msgspec.structs import replace

from shoal.cli.apps.progress.copy_display import shown_stream
from shoal.cli.apps.targets import volume_name
from shoal.cli.backup import files
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.client.follower import Follower
from shoal.cli.confirmation import add_yes_argument
from shoal.cli.subcommands import add_command, add_subcommands, set_action
from shoal.cli.volumes import cluster_volumes, replicated_volumes, shares
from shoal.cli.volumes.host_volume import (
    HostVolume,
    find_restore_target,
    find_volume,
    outdated,
    places_of,
    services_stopped,
    wait_for_reboots,
)
from shoal.cli.volumes.replaced_files import kept_until_services_work
from shoal.cli.volumes.restored_services import follow_apps, judge_services
from shoal.cli.volumes.volume_move import move_volumes
from shoal.common.backup.encryption import encrypt
from shoal.model.api.routes.shoal_routes import (
    VOLUME_BACKUP,
    VOLUME_RESTORE,
    VOLUME_STATUS,
    VOLUME_USE,
)
from shoal.model.api.volume_transfer import HoldRequest, VolumeUse, torn_archive
from shoal.model.backups.volume_jobs import MAX_READS
from shoal.model.errors import (
    NO_ROOM_CODE,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    ResourceExhausted,
    Unavailable,
)
from shoal.model.services.dockerenv import restore_warnings, users_in
from shoal.model.volumes.room import FREE_SOME_SPACE, CopySize, compare

_LEAST_SHARE_OF_FILE = 0.99
_GZIP, _UNPACKED_BYTES = 16 + zlib.MAX_WBITS, 1 << 20
_COMMON_FLAGS = (
    ("--node", "node", "NODE", "the volume's node (default: the node that has it)"),
    (
        "--before",
        "before",
        "COMMAND",
        "command to run first, with `sh -c` in the volume's container",
    ),
    ("--after", "after", "COMMAND", "command to run afterwards, in the same container"),
    ("--in", "hook_user", "NAME", "the service or container for hooks, if there are several"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    commands = add_subcommands(parser)
    cluster_volumes.add_commands(commands)
    backup = add_command(commands, "backup", "back up a volume to an encrypted file")
    restore = add_command(
        commands,
        "restore",
        "restore a volume from a backup file; --force deletes its files first",
    )
    move = add_command(
        commands,
        "move",
        "move volumes and their services to another node, and delete the old copy",
    )
    for command in (backup, restore):
        command.add_argument("volume", metavar="VOLUME", type=volume_name)
        files.add_file_arguments(command)
    backup.add_argument(
        "--stop", action="store_true", help="stop the volume's services during the backup"
    )
    move.add_argument("volumes", metavar="VOLUME", nargs="+", type=volume_name)
    move.add_argument("--to", required=True, metavar="NODE", help="the target node")
    move.add_argument(
        "--keep",
        action="store_true",
        help="keep the copy on the old node instead of deleting it",
    )
    move.add_argument(
        "--dry-run",
        action="store_true",
        help="show the sizes and what would stop; move nothing",
    )
    for command in (restore, move):
        command.add_argument(
            "--force", action="store_true", help="delete the files that the target already has"
        )
        add_yes_argument(command)
    for command in (backup, restore, move):
        for flag, name, metavar, text in _COMMON_FLAGS:
            command.add_argument(flag, dest=name, metavar=metavar, default="", help=text)
    set_action(
        backup, _backup, prepare=partial(files.set_passphrase, is_new=True), needs_manager=False
    )
    set_action(restore, _restore, prepare=files.set_passphrase, needs_manager=False)
    set_action(move, move_volumes, needs_manager=False)
    use = add_command(
        commands, "use", "switch services back to an outdated copy of their volumes"
    )
    use.add_argument("volumes", metavar="VOLUME", nargs="+", type=volume_name)
    use.add_argument("--node", metavar="NODE", default="", help="the node that has the copy")
    set_action(use, _use, needs_manager=False)
    replicated_volumes.add_commands(commands)
    shares.add_commands(commands)


async def _backup(client: Client, arguments: argparse.Namespace) -> int:
    volume = await find_volume(client, arguments.volume, arguments.node)
    await volume.check_exists()
    if arguments.stop:
        await volume.check_stoppable()
    hold = HoldRequest(volumes=(volume.name,), source=volume.node if arguments.stop else "")
    if arguments.after:
        await volume.hook_container(arguments.hook_user)
    measured = await client.get(
        VOLUME_STATUS.path(), VolumeUse, query=volume.query | {"measure": "1"}
    )
    total = measured.size.expected if measured.size else None
    await volume.run_hook(arguments.before, arguments.hook_user)
    async with _after_backup(volume, arguments), services_stopped(client, hold):
        for reads_left in reversed(range(MAX_READS)):
            try:
                await _write_archive(volume, arguments, total)
                break
            except Unavailable as error:  # the node can only cut a torn archive short
                if not (use := await volume.use_after_outage()).torn:
                    raise
                if not (reads_left and use.may_repeat) or arguments.file == "-":
                    raise FailedPrecondition(torn_archive(volume.name, use.torn)) from error
                print("Files have changed during the read: reading again.", file=sys.stderr)
    return 0


async def _write_archive(
    volume: HostVolume, arguments: argparse.Namespace, total: int | None
) -> None:
    query = volume.query | ({"member": "1"} if await volume.is_of_member() else {})
    async with (
        volume.client.stream("GET", VOLUME_BACKUP.path(), query=query) as archive,
        aclosing(
            shown_stream(f"Saving {volume.title}", archive, total, unpacked_sizes())
        ) as shown,
    ):
        encrypted = encrypt(shown, arguments.passphrase)
        await files.write_file(
            arguments, encrypted, (await volume.use_after_outage()).disk_used
        )


def unpacked_sizes() -> Callable[[bytes], int]:
    """Return a function that tells how many bytes each chunk of a gzip stream holds."""
    unpacker = zlib.decompressobj(_GZIP)

    def size_of(chunk: bytes) -> int:
        size = 0
        with suppress(zlib.error):  # the count only serves the display
            while chunk and not unpacker.eof:
                size += len(unpacker.decompress(chunk, _UNPACKED_BYTES))
                chunk = unpacker.unconsumed_tail
        return size

    return size_of


@asynccontextmanager
async def _after_backup(
    volume: HostVolume, arguments: argparse.Namespace
) -> AsyncIterator[None]:
    """Run the --after hook even on failure, since it may undo --before."""

    async def finish() -> None:
        if arguments.stop:
            await volume.wait_for_services()
        await volume.run_hook(arguments.after, arguments.hook_user)

    try:
        yield
    except BaseException:
        try:
            await finish()
        except ClusterError as error:
            print(f"shoal: {error}", file=sys.stderr)
        raise
    await finish()


async def _check_room(volume: HostVolume, file_size: int) -> str:
    """Refuse a file that cannot fit. Return the ways other than freeing some space.

    The data is no smaller than its compressed file, but for the overhead of the formats.
    """
    use = await volume.use()
    size = CopySize(least=int(file_size * _LEAST_SHARE_OF_FILE))
    ways = "Or choose another node with --node"
    if use.has_files and not use.is_replicated:
        ways += (
            ". Or delete the present data first, which loses it: stop the volume's services,"
            f" and run `{join(('shoal', 'volume', 'rm', volume.name))}`"
        )
    comparison = compare(f"the backup of volume {volume.name}", size, volume.hostname, use.room)
    comparison.check(f"{FREE_SOME_SPACE}. {ways}")
    return ways


async def _restore(client: Client, arguments: argparse.Namespace) -> int:
    volume, obstacle = await find_restore_target(client, arguments.volume, arguments.node)
    async with kept_until_services_work(volume, force=arguments.force) as keep:
        return await _restore_into(volume, obstacle, keep, arguments)


async def _restore_into(
    volume: HostVolume, obstacle: str, keep: str, arguments: argparse.Namespace
) -> int:
    client = volume.client
    async with files.open_file(arguments) as archive:
        if await files.is_of_cluster(archive):
            raise InvalidArgument(f"{arguments.file} is a cluster backup: see `shoal restore`")
        size = await files.file_size(arguments)
        other_ways = await _check_room(volume, size)
        await volume.check_writable(force=arguments.force, is_confirmed=arguments.yes)
        await volume.run_hook(arguments.before, arguments.hook_user)
        before = users_in((await volume.use()).labels)
        request = HoldRequest(volumes=(volume.name,), target=volume.node, stops_jobs=True)
        starts = not (obstacle or arguments.after)
        async with services_stopped(client, request, starts=starts) as hold:
            query = volume.query | {"force": str(int(arguments.force))}
            query |= {"keep": keep} if keep else {}
            shown = shown_stream(f"Restoring {volume.title}", archive, size or None)
            try:
                async with aclosing(shown):
                    await client.send("POST", VOLUME_RESTORE.path(), body=shown, query=query)
            except ClusterError as error:
                if error.code != NO_ROOM_CODE:
                    raise
                raise ResourceExhausted(f"{error}. {other_ways}") from error
    print(f"Restored {volume.title}", flush=True)
    if before is not None:
        after = users_in((await volume.use_after_outage()).labels)
        for warning in restore_warnings(volume.name, before, after):
            print(f"warning: {warning}", file=sys.stderr)
    if obstacle:
        print(f"Its services cannot start yet: {obstacle}.", file=sys.stderr)
        return 1 if arguments.after else 0
    places = await Follower().ask(places_of, client, volume.name) if volume.node else []
    used = [place for place in places if place.is_claimed]
    if used and all(place.node_id != volume.node for place in used):
        print(f"Its services keep using the volume of that name on {used[0].hostname}.")
    services = next((place.services for place in places if place.node_id == volume.node), ())
    if arguments.after:  # the hook may be what makes the app work
        await volume.wait_for_services()
        await volume.run_hook(arguments.after, arguments.hook_user)
    if not (hold and await follow_apps(client, hold, request)):
        await judge_services(client, services)
    await volume.wait_for_services()  # the tasks of jobs get no verdict
    return 0


async def _use(client: Client, arguments: argparse.Namespace) -> int:
    names = tuple(dict.fromkeys(arguments.volumes))
    if replicated := await replicated_volumes.replicated_among(client, names, ""):
        raise InvalidArgument(
            f"volume {replicated[0]} is replicated: `shoal volume move` uses its other current"
            " copy, and `shoal volume promote` a stale one, which loses the newer writes"
        )
    target = await find_volume(client, names[0], arguments.node, choose=outdated)
    copies = [replace(target, name=name) for name in names]
    for volume in copies:
        await volume.check_exists()
    places = await places_of(client, names[0]) if target.node else []
    claimed = [place for place in places if place.is_claimed]
    # With several claimed copies, each replica has its own volume and keeps it.
    left = [
        p for p in claimed if len(claimed) == 1 and p.node_id != target.node and not p.is_down
    ]
    hold = HoldRequest(
        volumes=names, source=left[0].node_id if left else "", target=target.node
    )
    if left:
        await wait_for_reboots(client, hold)
    async with services_stopped(client, hold):
        for volume in copies:
            await client.send("POST", VOLUME_USE.path(), query=volume.query)
    for volume in copies:
        print(f"Services now use {volume.title}", flush=True)
        await volume.wait_for_services()
    if left:
        print(f"The copy on {left[0].hostname} is kept and marked as outdated.")
    return 0

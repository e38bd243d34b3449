"""`shoal cp`: copies to all replicas of a service, from one, or from a backup."""

import argparse
import asyncio
import os
import posixpath
import shlex
import stat
import sys
from collections.abc import AsyncIterator
from functools import partial
from typing import NamedTuple

from shoal.cli.apps.app_selection import add_app_argument, app_flag
from shoal.cli.apps.progress.copy_display import showing_copy
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.targets import Replica, qualified_service, target_name
from shoal.cli.apps.tasks.terminal import read_input
from shoal.cli.client.api import Client
from shoal.cli.client.follower import on_interrupt
from shoal.cli.cp.backup_files import (
    add_backup_arguments,
    copy_from_backup,
    names_backup,
    renamed,
    saved_archive,
)
from shoal.cli.cp.packing import content_size, pack
from shoal.cli.cp.paths import STREAM, Place, source_name
from shoal.cli.cp.receiving import destination_of, receive, warn_of_skipped
from shoal.cli.cp.replica_files import Copy, ServiceFiles, service_files
from shoal.cli.cp.task_files import TaskFiles
from shoal.cli.subcommands import set_action
from shoal.common.aio.concurrent import alongside
from shoal.common.backup.tar_stream import TarStream
from shoal.model.errors import ClusterError, InvalidArgument, NotFound, Unavailable
from shoal.model.volumes.copy_progress import CopyMeter

_INTERRUPTED = "Interrupted. The copy may be incomplete."
_MEASURED_FROM_BYTES = 4 << 20


class _Side(NamedTuple):
    """An argument. A local path has no `service`."""

    service: str
    path: str


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    text = "[APP/]SERVICE[.REPLICA]:PATH, a local path, or - for a tar archive on standard"
    add("source", type=_side, metavar="SOURCE", help=f"{text} input")
    add("destination", type=_side, metavar="DESTINATION", help=f"{text} output")
    add(
        "-L",
        "--follow-link",
        action="store_true",
        help="if SOURCE is a symlink, copy its target",
    )
    add(
        "--stopped",
        metavar="CONTAINER",
        help="copy from this stopped container of the service, or from that of its canary."
        " `shoal status` or a stopped command names the ID",
    )
    add_backup_arguments(parser, "copy from")
    add_app_argument(parser)
    set_action(parser, _copy, prepare=_check_sides)


def _side(text: str) -> _Side:
    service, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")):
        service, path = "", text
    elif path.encode(errors="ignore").decode() != path:
        raise argparse.ArgumentTypeError("a path in a task must be UTF-8 text")
    else:
        target_name(service)
    if not path:
        raise argparse.ArgumentTypeError(f"{text!r} has no path")
    return _Side(service, path)


def _check_sides(arguments: argparse.Namespace) -> None:
    if (
        arguments.source.service
        and arguments.destination.service
        and not names_backup(arguments)
    ):
        raise InvalidArgument(f"one path must be local. {_in_two_steps(arguments)}")
    if not (arguments.source.service or arguments.destination.service):
        raise InvalidArgument(
            "one path must be local, and the other in a service, as in `shoal cp logo.png"
            " shop/web:/uploads/`. Write ./ before a local path that has a colon"
        )
    if names_backup(arguments) and not arguments.source.service:
        raise InvalidArgument(
            "with --backup or --at, SOURCE is a path in the backup, as in `shoal cp --backup"
            " latest shop/web:/uploads/logo.png shop/web:/uploads/`"
        )
    if arguments.stopped and (names_backup(arguments) or arguments.destination.service):
        raise InvalidArgument("--stopped only copies from that container to this machine")
    if names_backup(arguments) and arguments.follow_link:
        raise InvalidArgument("-L follows no symlink in a backup: name the link's target")
    if arguments.destination == _Side("", STREAM) and sys.stdout.isatty():
        raise InvalidArgument("- writes a tar archive: redirect the output to a file or a pipe")


def _in_two_steps(arguments: argparse.Namespace) -> str:
    """Advise the commands that copy from a service by way of this machine."""
    source, destination = arguments.source, arguments.destination
    start = ["shoal", "cp", *(("--app", app) if (app := app_flag(arguments)) else ())]
    flags = ["--stopped", arguments.stopped] if arguments.stopped else []
    flags += ["--follow-link"] * arguments.follow_link
    download = shlex.join([*start, *flags, ":".join(source), "."])
    upload = shlex.join([*start, f"./{source_name(source.path)}", ":".join(destination)])
    return f"In an empty directory, run `{download}`, and then `{upload}`"


async def _copy(client: Client, arguments: argparse.Namespace) -> int:
    source, destination = arguments.source, arguments.destination
    if names_backup(arguments) and not destination.service:
        with on_interrupt(_INTERRUPTED):
            await copy_from_backup(client, arguments)
        return 0
    if container := arguments.stopped:
        with on_interrupt(_INTERRUPTED):
            await _download(arguments, TaskFiles(client, container), f"container {container}")
        return 0
    name = await qualified_service(client, arguments, destination.service or source.service)
    service = await service_files(client, name)
    with on_interrupt(_INTERRUPTED):
        if destination.service:
            return await _upload_to_all(client, service, arguments)
        replica, *others = await service.replicas_to_read()
        if any(other.name != replica.name for other in others):
            say(f"{name} has several replicas, whose files may differ. Reading {replica.name}.")
        await service.reach(replica, partial(_download, arguments), reads=source.path)
    return 0


async def _upload_to_all(
    client: Client, service: ServiceFiles, arguments: argparse.Namespace
) -> int:
    wanted = await service.replicas()
    if arguments.source == _Side("", STREAM) and len(wanted) > 1:
        raise InvalidArgument(
            f"standard input can go to only one replica: name it, such as {wanted[0].name}"
        )
    copy: Copy
    if names_backup(arguments):
        copy = partial(_put_back, client, arguments)
    else:
        copy = partial(_upload, arguments, _local_source(arguments))
    missed = []
    for replica in wanted:
        try:
            await service.reach(replica, copy)
        except ClusterError as error:
            say(f"shoal: cannot copy to {replica}: {error}")
            missed.append(replica.name)
    if 0 < len(missed) < len(wanted):
        say(f"shoal: the copy is missing or incomplete in {', '.join(missed)}")
    return int(bool(missed))


class _Source(NamedTuple):
    path: str
    is_directory: bool


def _local_source(arguments: argparse.Namespace) -> _Source | None:
    if (written := arguments.source.path) == STREAM:
        return None
    path = os.path.realpath(written) if arguments.follow_link else written
    try:
        kind = stat.S_IFMT(os.stat(written, follow_symlinks=arguments.follow_link).st_mode)
    except OSError as error:
        raise NotFound(f"cannot read {written}: {error.strerror}") from error
    if kind not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
        raise InvalidArgument(f"{written} is not a file or a directory")
    return _Source(path, kind == stat.S_IFDIR)


async def _upload(
    arguments: argparse.Namespace, local: _Source | None, files: TaskFiles, replica: Replica
) -> None:
    destination = await files.resolve(arguments.destination.path)
    if local:
        place = destination.place_of(arguments.source.path, is_directory=local.is_directory)
    elif destination.kind == "directory":
        place = Place(destination.path, "")
    else:
        raise NotFound(f"there is no directory {destination.written}")
    mount = await files.mount_type(place.path)
    if local and local.is_directory:
        place = await _entered(files, place) if mount else place
        for name, missed in (await files.missed_below(place.path)).items():
            if await asyncio.to_thread(os.path.lexists, posixpath.join(local.path, name)):
                say(f"warning: {missed}")
    files.has_begun = not local  # standard input can be read only once
    meter = CopyMeter()
    with showing_copy(f"Copying to {replica}", meter.progress):
        meter.total = await asyncio.to_thread(content_size, local.path) if local else None
        await files.write(place.directory, _archive(local, place.name, meter))
    _say_copied(place, replica, mount)


async def _put_back(
    client: Client, arguments: argparse.Namespace, files: TaskFiles, replica: Replica
) -> None:
    """Copy from a backup to a replica, with the owners and modes that the backup has."""
    destination = await files.resolve(arguments.destination.path)
    async with saved_archive(client, arguments) as saved:
        if others := saved.origin.other_copies:
            raise InvalidArgument(
                f"name the copy of the volume that goes to {replica.name}, as in"
                f" {arguments.source.service}.{others[0]}:{arguments.source.path}"
            )
        if (top := await (entries := TarStream(saved.chunks)).next_entry()) is None:
            raise Unavailable("the manager has sent no file")
        place = destination.place_of(arguments.source.path, is_directory=top.isdir())
        if (mount := await files.mount_type(place.path)) and top.isdir():
            place = await _entered(files, place)
        with showing_copy(f"Copying to {replica}", saved.meter.progress):
            archive = renamed(entries, top, place.name, saved.meter)
            await files.write(place.directory, archive, same_owner=True)
    _say_copied(place, replica, mount)


async def _entered(files: TaskFiles, place: Place) -> Place:
    """Write into a directory that exists, because a mount point's parent may be read-only."""
    if place.name and (await files.resolve(place.path))[1:] == (place.path, "directory"):
        return Place(place.path, "")
    return place


def _say_copied(place: Place, replica: Replica, mount: str) -> None:
    note = "" if mount else " (not in a volume: lost when the task is replaced)"
    say(f"Copied to {place.path} in {replica}{note}")


async def _archive(local: _Source | None, name: str, meter: CopyMeter) -> AsyncIterator[bytes]:
    chunks = local and pack(local.path, name, warn_of_skipped, meter.add)
    is_empty = True
    while data := await (asyncio.to_thread(next, chunks, b"") if chunks else read_input()):
        is_empty = False
        if not local:
            meter.add(len(data))
        yield data
    if is_empty:  # the command before the pipe has failed
        raise InvalidArgument("standard input is empty: - reads a tar archive")


async def _download(
    arguments: argparse.Namespace, files: TaskFiles, origin: Replica | str
) -> None:
    source, written = arguments.source.path, arguments.destination.path
    name = source_name(source)
    if arguments.follow_link or not name or source.endswith("/"):
        path = (await files.resolve(source)).path
    else:
        path = posixpath.join((await files.resolve(posixpath.dirname(source))).path, name)
    await files.mount_type(path)
    for missed in (await files.missed_below(path)).values():
        say(f"warning: {missed}")
    destination, meter, is_large = destination_of(written), CopyMeter(), asyncio.Event()

    async def measure() -> None:
        await is_large.wait()
        meter.total = await files.content_size(path)

    async with (
        files.read(path if arguments.follow_link and name else source) as chunks,
        alongside(measure()),
    ):
        place = await receive(_noting_size(chunks, is_large), source, destination, meter)
    if place:
        say(f"Copied from {origin} to {place.path}")


async def _noting_size(
    chunks: AsyncIterator[bytes], is_large: asyncio.Event
) -> AsyncIterator[bytes]:
    """Pass on a stream. Only for a large one is it worth the node's time to find the total."""
    size = 0
    async for chunk in chunks:
        if (size := size + len(chunk)) >= _MEASURED_FROM_BYTES:
            is_large.set()
        yield chunk

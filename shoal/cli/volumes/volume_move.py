"""`shoal volume move`: copies volumes while their services run, then stops those briefly."""

import argparse
import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from shlex import join

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.volumes import replicated_volumes
from shoal.cli.volumes.host_volume import (
    HostVolume,
    find_volume,
    places_of,
    services_stopped,
    wait_for_reboots,
)
from shoal.cli.volumes.move_passes import MovingVolume, copy_in_advance, finish_copies
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import HOLD_CREATE, VOLUME_REMOVE, VOLUME_STATUS
from shoal.model.api.volume_moves import PARTIAL_COPY_TIME
from shoal.model.api.volume_transfer import HoldRequest, VolumeUse
from shoal.model.apps.warnings import downtime_warning, warning_notices
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.volumes.room import Comparison, CopySize, Fit, compare, total_size

_TAKE_BACK_SECONDS = 30.0


async def move_volumes(client: Client, arguments: argparse.Namespace) -> int:
    names = tuple(dict.fromkeys(arguments.volumes))
    if await replicated_volumes.replicated_among(client, names, arguments.node):
        return await replicated_volumes.move(client, names, arguments)
    source = await find_volume(client, names[0], arguments.node)
    target = await find_volume(client, names[0], arguments.to)
    names = await _with_anonymous_volumes(source, names)
    sources = [replace(source, name=name) for name in names]
    hold = HoldRequest(volumes=names, source=source.node, target=target.node)
    if source.node != target.node and not arguments.dry_run:
        await wait_for_reboots(client, hold)
    for volume in sources:
        await volume.check_exists()
    if source.node == target.node:
        print(f"Nothing to move: {', '.join(names)} is on {target.hostname}")
        return 0
    for volume in sources:
        await volume.check_stoppable()
        await replace(target, name=volume.name).check_writable(
            force=arguments.force, is_confirmed=arguments.yes or arguments.dry_run
        )
    await client.send("POST", HOLD_CREATE.path(), body=hold, query={"check": "1"})
    if arguments.before:  # the hook runs only after the first copy, which may take hours
        await source.hook_container(arguments.hook_user)
    uses = [await _measure(volume) for volume in sources]
    comparison = await _check_room(names, uses, target)
    _announce_downtime(uses, target)
    if arguments.dry_run:
        _print_plan(sources, uses, target, comparison)
        return 0
    if comparison.fit is Fit.DOUBTFUL:
        print(f"warning: {printable(comparison.text)}", file=sys.stderr)
    await _copy(sources, uses, target, hold, arguments)
    print(f"Moved {', '.join(names)} to {target.hostname}", flush=True)
    await _wait_for_services(names, source, target)
    await target.run_hook(arguments.after, arguments.hook_user)
    for volume in () if arguments.keep else sources:
        await _remove_old_copy(volume)
    return 0


def _announce_downtime(uses: list[VolumeUse], target: HostVolume) -> None:
    gap = (
        f"it is unavailable while the last changes are copied, and until it has started on"
        f" {target.hostname}"
    )
    services = sorted({user.service for use in uses for user in use.users} - {""})
    for notice in warning_notices(downtime_warning(name, gap) for name in services):
        print(printable(str(notice)), file=sys.stderr, flush=True)


async def _measure(volume: HostVolume) -> VolumeUse:
    query = volume.query | {"measure": "1"}
    return await volume.client.get(VOLUME_STATUS.path(), VolumeUse, query=query)


async def _check_room(
    names: tuple[str, ...], uses: list[VolumeUse], target: HostVolume
) -> Comparison:
    """Refuse copies that cannot fit. The room that partial copies have taken counts as free."""
    there = [await _measure(replace(target, name=name)) for name in names]
    copied = total_size(use.partial_copy for use in there if use.partial_copy)
    if (room := there[-1].room) is not None:
        files = None if room.usable_files is None else room.usable_files + copied.files
        room = replace(room, free=room.free + (copied.expected or 0), usable_files=files)
    size = total_size(use.size or CopySize() for use in uses)
    comparison = compare(f"a copy of {', '.join(names)}", size, target.hostname, room)
    comparison.check(f"Free some space on {target.hostname}, or choose another node")
    return comparison


def _print_plan(
    sources: list[HostVolume], uses: list[VolumeUse], target: HostVolume, sizes: Comparison
) -> None:
    for volume in sources:
        print(printable(f"Would move {volume.title} to {target.hostname}"))
    if services := sorted({user.service for use in uses for user in use.users}):
        print(printable(f"Would restart {', '.join(services)} on {target.hostname}"))
    if sizes.text:
        print(printable(f"{sizes.text[0].upper()}{sizes.text[1:]}."))


async def _copy(
    sources: list[HostVolume],
    uses: list[VolumeUse],
    target: HostVolume,
    hold: HoldRequest,
    arguments: argparse.Namespace,
) -> None:
    """Copy the volumes, and pin their services to the target."""
    moving: dict[str, MovingVolume] = {}
    for volume, use in zip(sources, uses, strict=True):
        print(f"Copying {volume.title} to {target.hostname}", flush=True)
        size = use.size.expected if use.size else None
        moving[volume.name] = MovingVolume(volume, target, size, force=arguments.force)
    outdated = await _outdated(sources)
    async with _keeping_partial_copies(moving, target, hold, force=arguments.force):
        for moving_volume in moving.values():
            await moving_volume.fetch_images()
        await copy_in_advance(list(moving.values()))
        await wait_for_reboots(target.client, hold)
        for volume in sources:
            await Follower().ask(volume.check_stoppable)
        await sources[0].run_hook(arguments.before, arguments.hook_user)
        uses = [await Follower().ask(_measure, volume) for volume in sources]  # they have grown
        await Follower().ask(_check_room, hold.volumes, uses, target)
        async with services_stopped(target.client, hold) as hold_id:
            if left := await Follower().ask(_outdated, sources) - outdated:
                raise FailedPrecondition(
                    f"another command has moved or restored volume {min(left)} meanwhile, so"
                    f" the copy on {sources[0].hostname} is outdated: see `shoal volume ls`"
                )
            await finish_copies(list(moving.values()), hold_id)


async def _outdated(sources: list[HostVolume]) -> set[str]:
    """Return the names of the volumes whose services have left for a copy on another node."""
    return {
        volume.name
        for volume in sources
        for place in await places_of(volume.client, volume.name)
        if place.node_id == volume.node and place.is_outdated
    }


async def _take_back(
    moving: dict[str, MovingVolume], target: HostVolume, hold: HoldRequest
) -> None:
    """Undo the handovers of a move that has not finished. Their copies go stale at once."""
    names = [name for name, volume in moving.items() if volume.is_handed_over]
    if not names:
        return
    try:
        async with asyncio.timeout(_TAKE_BACK_SECONDS):
            # This is refused while the hold exists, so while the move may still finish.
            await target.client.send(
                "POST", HOLD_CREATE.path(), body=hold, query={"check": "1"}
            )
            places = [place for name in names for place in await places_of(target.client, name)]
            if not any(place.is_claimed for place in places if place.node_id == target.node):
                for name in names:
                    await moving[name].take_back()
    except (ClusterError, TimeoutError) as error:
        reason = printable(str(error)) or "the manager does not answer"
        print(f"The copy on {target.hostname} is not taken back: {reason}", file=sys.stderr)


@asynccontextmanager
async def _keeping_partial_copies(
    moving: dict[str, MovingVolume], target: HostVolume, hold: HoldRequest, *, force: bool
) -> AsyncIterator[None]:
    try:
        yield
    except BaseException:
        await _take_back(moving, target, hold)
        if names := [name for name, volume in moving.items() if volume.is_handed_over]:
            print(
                f"{target.hostname} has a copy of {', '.join(names)}. If `shoal status` shows"
                " the services on their old node, repeat the command with --force.",
                file=sys.stderr,
            )
        elif names := [name for name, volume in moving.items() if volume.has_partial_copy]:
            hours = PARTIAL_COPY_TIME.total_seconds() / 3600
            removal = join(("shoal", "volume", "rm", *names, "--node", target.hostname))
            # With --force, that command would also delete the target's own volume.
            other_way = "" if force else f", or delete the copy with `{removal}`"
            print(
                f"The services stay on their node. {target.hostname} keeps the partial copy for"
                f" {hours:.0f} hours: repeat the command to continue{other_way}.",
                file=sys.stderr,
            )
        raise


async def _wait_for_services(
    names: tuple[str, ...], source: HostVolume, target: HostVolume
) -> None:
    try:
        for name in names:
            await replace(target, name=name).wait_for_services()
    except ClusterError:
        print(
            f"The copy on {source.hostname} is kept, with the data from before the move. To"
            f" return to it: shoal volume use {join((*names, '--node', source.hostname))}",
            file=sys.stderr,
        )
        raise


async def _with_anonymous_volumes(
    source: HostVolume, names: tuple[str, ...]
) -> tuple[str, ...]:
    """Add the moving services' anonymous volumes, so their data moves too."""
    found = dict.fromkeys(names)
    for name in names if source.node else ():
        for place in await places_of(source.client, name):
            found |= dict.fromkeys(place.anonymous if place.node_id == source.node else ())
    return tuple(found)


async def _remove_old_copy(volume: HostVolume) -> None:
    try:
        await volume.client.send("DELETE", VOLUME_REMOVE.path(), query=volume.query)
    except ClusterError as error:
        print(f"The old {volume.title} was not removed: {error}", file=sys.stderr)

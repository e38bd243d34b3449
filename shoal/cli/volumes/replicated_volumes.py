"""`shoal volume replicate|promote`, and what `move` and `rm` do with a replicated volume."""

import argparse
import re
import sys
from collections.abc import Sequence
from functools import partial

from shoal.cli.apps.targets import volume_name
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.consent import Confirmed, asking_again, confirming
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.volumes.host_volume import (
    ON_A_MANAGER,
    HostVolume,
    find_volume,
    is_manager,
    places_of,
    wait_for_reboots,
)
from shoal.common.error_text import printable
from shoal.model.api.replicated_volumes import (
    MoveRequest,
    PromoteRequest,
    ReplicatedVolumeStatus,
    ReplicateRequest,
    VolumeChange,
    VolumeState,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.route import Route
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable

_QUIET_SECONDS, _REPEAT_SECONDS = 5.0, 15.0
_LIST = "shoal volume ls"
_CHECK = {"check": "1"}


def add_commands(commands: Subcommands) -> None:
    replicate = add_command(
        commands, "replicate", "keep volumes on two nodes, so that they survive the loss of one"
    )
    promote = add_command(
        commands,
        "promote",
        "use a stale copy of replicated volumes; the writes that it lacks are lost",
    )
    for command in (replicate, promote):
        command.add_argument("volumes", metavar="VOLUME", nargs="+", type=volume_name)
    replicate.add_argument(
        "--off", action="store_true", help="convert them back to plain volumes on one node"
    )
    replicate.add_argument(
        "--node", default="", help="the volume's node (default: the node that has it)"
    )
    replicate.add_argument(
        "--size", default="", help="the initial size (default: twice the data, at least 2g)"
    )
    promote.add_argument("--node", required=True, help="the node that has the copy")
    add_yes_argument(promote)
    for command, action in ((replicate, _replicate), (promote, _promote)):
        set_action(command, action, needs_manager=False)


async def replicated_among(client: Client, names: Sequence[str], node: str) -> list[str]:
    """Return the names that mean a replicated volume, and not a plain one on `node`."""
    if not await is_manager(client):
        return []
    statuses = [s for s in await list_replicated(client) if s.name in names and s.copies]
    place = (await find_volume(client, names[0], node)).node if node and statuses else ""
    return [s.name for s in statuses if not place or place in (c.node for c in s.copies)]


async def list_replicated(client: Client) -> list[ReplicatedVolumeStatus]:
    path = shoal_routes.REPLICATED_VOLUME_LIST.path()
    return await client.get(path, list[ReplicatedVolumeStatus])


async def _plan(client: Client, route: Route, request: object) -> VolumeChange:
    if not await is_manager(client):
        raise FailedPrecondition(f"this node is not a manager: {ON_A_MANAGER}")
    return await client.call("POST", route.path(), VolumeChange, body=request, query=_CHECK)


async def carry_out(
    client: Client, route: Route, request: object, confirmed: Confirmed = ()
) -> VolumeChange:
    change = await client.call(
        "POST", route.path(), VolumeChange, body=request, query=confirmed
    )
    await _wait_for(client, change.volumes)
    return change


def _print_effects(change: VolumeChange) -> None:
    for effect in change.effects:
        print(printable(effect), flush=True)


async def _replicate(client: Client, arguments: argparse.Namespace) -> int:
    request = ReplicateRequest(
        volumes=tuple(arguments.volumes),
        off=arguments.off,
        node=arguments.node,
        size=arguments.size,
    )
    plan = await _plan(client, shoal_routes.REPLICATED_VOLUME_CONVERT, request)
    _print_effects(plan)
    change = await carry_out(client, shoal_routes.REPLICATED_VOLUME_CONVERT, request)
    statuses = {
        status.name: status for status in await Follower(_LIST).ask(list_replicated, client)
    }
    for name in change.volumes:
        status = statuses.get(name)
        if (status is None) is not request.off:
            raise FailedPrecondition(f"another command has changed volume {name} meanwhile")
        hosts = " and ".join(copy.hostname for copy in status.copies) if status else ""
        done = f"is replicated on {hosts}" if status else "is a plain volume again"
        print(printable(f"Volume {name} {done}"), flush=True)
    await _wait_for_services(client, change)
    return 0


async def _promote(client: Client, arguments: argparse.Namespace) -> int:
    return await asking_again(partial(_ask_and_promote, client, arguments))


async def _ask_and_promote(client: Client, arguments: argparse.Namespace) -> int:
    request = PromoteRequest(volumes=tuple(arguments.volumes), node=arguments.node)
    plan = await _plan(client, shoal_routes.REPLICATED_VOLUME_PROMOTE, request)
    if plan.volumes and has_terminal() and not arguments.yes:
        await confirm(plan.effects, f"Use the copy on {plan.node}?")
    else:
        _print_effects(plan)
        if plan.volumes and not arguments.yes:
            raise FailedPrecondition("nothing was changed: add --yes to use this copy")
    if plan.volumes:
        shown = confirming(() if arguments.yes else plan.confirmations)
        change = await carry_out(client, shoal_routes.REPLICATED_VOLUME_PROMOTE, request, shown)
        print(printable(f"Services now use {', '.join(change.volumes)} on {change.node}"))
        await _wait_for_services(client, change)
    return 0


async def move(client: Client, names: tuple[str, ...], arguments: argparse.Namespace) -> int:
    """Carry out `shoal volume move` for replicated volumes."""
    if arguments.keep or arguments.force:
        raise InvalidArgument(
            "--keep and --force are for plain volumes: the old node always keeps a current copy"
            " of a replicated volume, and no other files are replaced"
        )
    if not arguments.dry_run:
        await wait_for_reboots(client, HoldRequest(volumes=names, target=arguments.to))
    request = MoveRequest(volumes=names, to=arguments.to)
    plan = await _plan(client, shoal_routes.REPLICATED_VOLUME_MOVE, request)
    _print_effects(plan)
    if not plan.volumes or arguments.dry_run:
        return 0
    if arguments.before:
        primary = next(s for s in await list_replicated(client) if s.name == names[0]).copies[0]
        source = await find_volume(client, names[0], primary.node)
        await source.run_hook(arguments.before, arguments.hook_user)
    change = await carry_out(client, shoal_routes.REPLICATED_VOLUME_MOVE, request)
    print(printable(f"Moved {', '.join(change.volumes)} to {change.node}"), flush=True)
    await _wait_for_services(client, change)
    target = await Follower().ask(find_volume, client, names[0], arguments.to)
    await target.run_hook(arguments.after, arguments.hook_user)
    return 0


async def remove(client: Client, name: str, *, only_check: bool = False) -> None:
    """Delete a replicated volume with all its copies."""
    path = shoal_routes.REPLICATED_VOLUME_REMOVE.path(name=name)
    change = await client.call("DELETE", path, VolumeChange, query=_CHECK if only_check else {})
    if not only_check:
        print(printable(f"Removed volume {name}"), flush=True)
        _print_effects(change)


async def _wait_for_services(client: Client, change: VolumeChange) -> None:
    for name in change.volumes:
        for place in await Follower("shoal status").ask(places_of, client, name):
            if place.hostname == change.node:
                await HostVolume(
                    client, name, place.node_id, place.hostname
                ).wait_for_services()


async def _progress(client: Client, names: Sequence[str]) -> list[ReplicatedVolumeStatus]:
    statuses = [status for status in await list_replicated(client) if status.name in names]
    if any(status.state is VolumeState.UNKNOWN for status in statuses):
        raise Unavailable(f"{client.url} has no quorum")
    return statuses


async def _wait_for(client: Client, names: Sequence[str]) -> None:
    """Wait until the leader has carried out the requests for these volumes."""
    said, repeat_at, follower = "", 0.0, Follower(_LIST)
    while names:
        statuses = await follower.poll(_progress, client, names)
        if not (busy := [status for status in statuses if status.is_busy]):
            _check_failures(statuses)
            return
        line = f"{busy[0].name} ({busy[0].state}): {busy[0].message}"
        is_news = re.sub(r"\d+%", "", line) != re.sub(r"\d+%", "", said)
        is_due = is_news or (line != said and follower.waited > repeat_at)
        if is_due and follower.waited > _QUIET_SECONDS:
            if not said:
                print(f"This goes on if you press Ctrl-C: see `{_LIST}`.", file=sys.stderr)
            print(printable(line), file=sys.stderr)
            said, repeat_at = line, follower.waited + _REPEAT_SECONDS


def _check_failures(statuses: Sequence[ReplicatedVolumeStatus]) -> None:
    if lines := [failure_text(status) for status in statuses if status.failure]:
        raise FailedPrecondition("\n".join(map(printable, lines)))


def failure_text(status: ReplicatedVolumeStatus) -> str:
    if status.state is VolumeState.PLAIN:
        return f"volume {status.name} was not converted, and keeps its files: {status.failure}"
    return f"the last change of volume {status.name} failed: {status.failure}"

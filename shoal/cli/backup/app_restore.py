"""`shoal app restore`."""

import argparse
import asyncio
import sys

from msgspec.structs import replace

from shoal.cli.apps.app_selection import app_name
from shoal.cli.backup.app_backups import (
    add_parser,
    add_source_arguments,
    add_volume_argument,
    named_app,
    named_source,
)
from shoal.cli.backup.restore_time import parse_time
from shoal.cli.backup.volume_status import POLL_SECONDS, needing_volume_backups, patiently
from shoal.cli.client.api import Client, UnknownRoute
from shoal.cli.client.command import run_with_client
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.subcommands import Subcommands
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.shoal_routes import (
    APP_RESTORE,
    APP_RESTORE_CANCEL,
    APP_RESTORE_PLAN,
    APP_RESTORE_STATUS,
    APP_START_EMPTY,
)
from shoal.model.api.volume_backups import (
    RestorePlan,
    RestoreRequest,
    RestoreState,
    RestoreStatus,
    app_command,
)
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import utc_text


def add_commands(commands: Subcommands) -> None:
    parser = add_parser(commands, "restore", "restore an app's volumes from its backups")
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--at",
        metavar="TIME",
        help="the newest backup up to a time, such as '2026-01-31 14:30', 'yesterday 18:00' or"
        " 2h; local time unless it ends with a zone, such as UTC (default: the newest)",
    )
    which.add_argument(
        "--backup", metavar="ID", type=str.strip, help="a backup from `shoal app backups`"
    )
    add_volume_argument(parser)
    parser.add_argument("--into", type=app_name, metavar="APP", help="restore into another app")
    parser.add_argument(
        "--node", default="", metavar="NODE", help="the node for volumes whose own is lost"
    )
    for flag, text in (
        ("--lost", "only volumes whose node is down or removed"),
        ("--no-backup", "do not back up the present data first"),
        ("--dry-run", "show what would be restored"),
    ):
        parser.add_argument(flag, action="store_true", help=text)
    which.add_argument(
        "--cancel",
        action="store_true",
        help="cancel a running restore, or dismiss a failed one",
    )
    which.add_argument(
        "--start-empty",
        action="store_true",
        help="after a failed restore, let the services that wait for it start without the data",
    )
    add_yes_argument(parser)
    add_source_arguments(parser)
    parser.set_defaults(action=_run)


def _run(arguments: argparse.Namespace) -> int:
    if arguments.backup == "":
        raise InvalidArgument("--backup is empty: see `shoal app backups`")
    if arguments.cancel and arguments.dry_run:
        raise InvalidArgument("--cancel has no dry run")
    if arguments.start_empty:
        others = (arguments.volumes, arguments.node, arguments.lost, arguments.no_backup)
        if arguments.dry_run or arguments.place or any(others):
            raise InvalidArgument(
                "--start-empty applies to all waiting services of the app, and reads no"
                " backup: give it only --app"
            )
        return run_with_client(arguments, _start_empty)
    at = None if arguments.at is None else parse_time(arguments.at, SystemClock().now())
    arguments.request = RestoreRequest(
        at=at,
        backup=arguments.backup or "",
        volumes=tuple(arguments.volumes),
        lost=arguments.lost,
        node=arguments.node,
        skip_backup=arguments.no_backup,
        source=named_source(arguments),
    )
    return run_with_client(arguments, _cancel if arguments.cancel else _restore)


async def _cancel(client: Client, arguments: argparse.Namespace) -> int:
    app = arguments.into or await named_app(client, arguments)
    with needing_volume_backups(client):
        await client.send("DELETE", APP_RESTORE_CANCEL.path(app=app))
    print(f"Cancelled the restore of {app}.")
    return 0


async def _start_empty(client: Client, arguments: argparse.Namespace) -> int:
    app = arguments.into or await named_app(client, arguments)
    try:
        await client.send("POST", APP_START_EMPTY.path(app=app))
    except UnknownRoute as error:
        raise FailedPrecondition(
            f"--start-empty needs Shoal 0.4: upgrade {client.url}"
        ) from error
    print(f"The services of {app} no longer wait, and start with empty volumes.")
    return 0


async def _restore(client: Client, arguments: argparse.Namespace) -> int:
    source = await named_app(client, arguments)
    app, request = arguments.into or source, replace(arguments.request, from_app=source)
    with needing_volume_backups(client):
        plan = await client.call(
            "POST", APP_RESTORE_PLAN.path(app=app), RestorePlan, body=request
        )
    lines = [f"Restore of {app}{_up_to(request)}:", *(f"- {text}" for text in plan.effects)]
    if arguments.yes or arguments.dry_run or not has_terminal():
        print(*map(printable, lines), sep="\n", flush=True)
        if arguments.dry_run:
            return 0
        if not arguments.yes:
            raise FailedPrecondition("there is no terminal for a prompt: confirm with --yes")
    else:
        await confirm(lines, f"Restore {app}?")
    request = replace(request, snapshots=tuple(volume.snapshot for volume in plan.volumes))
    begun = await client.call("POST", APP_RESTORE.path(app=app), RestoreStatus, body=request)
    try:
        ended = await _follow(client, begun)
    except asyncio.CancelledError:
        cancel = app_command("restore", app, ("--cancel",))
        print(f"\nThe restore goes on. To end it: {cancel}", file=sys.stderr)
        raise
    return _report(ended, plan, arguments.place)


def _up_to(request: RestoreRequest) -> str:
    if (at := request.at) is None:
        return ""
    local = f"{at:%Y-%m-%d %H:%M:%S %Z}, which is " if at.utcoffset() else ""
    return f", from the newest backup up to {local}{utc_text(at)}"


async def _follow(client: Client, status: RestoreStatus) -> RestoreStatus:
    path, run, shown = APP_RESTORE_STATUS.path(app=status.app), status.id, 0
    while True:
        for step in status.steps[shown:]:
            print(printable(step), flush=True)
        shown = len(status.steps)
        if status.state is not RestoreState.RUNNING:
            return status
        await asyncio.sleep(POLL_SECONDS)
        status = await patiently(lambda: client.get(path, RestoreStatus))
        if status.id != run:
            raise Conflict(f"this restore has ended, and another one of {status.app} has begun")


def _report(status: RestoreStatus, plan: RestorePlan, place: str | None) -> int:
    if status.state is RestoreState.FAILED:
        hint = "" if "cancelled" in status.error else " `shoal status` shows what to do next."
        raise FailedPrecondition(f"{status.error.rstrip('.')}.{hint}")
    if status.state is RestoreState.WAITING:
        print(f"Deploy {status.app} within a day to finish the restore: shoal deploy")
        return 0
    print(f"Restored {status.app}.")
    if not plan.services:
        print("Deploy the app to use the data: shoal deploy")
    if status.undo:
        undo = app_command("restore", status.app, ("--backup", status.undo))
        hint = " (add --from, unless the cluster has a schedule)" if place else ""
        print(f"To return to the replaced data{hint}: {undo}")
    return 0

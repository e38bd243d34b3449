"""`shoal app restore`."""

import argparse
import shlex
from functools import partial

import msgspec
from msgspec.structs import replace

from shoal.cli.apps.app_selection import app_name, list_apps
from shoal.cli.backup.app_backups import (
    add_parser,
    add_source_arguments,
    add_volume_argument,
    named_app,
    named_source,
)
from shoal.cli.backup.definition_restore import restore_with_definition
from shoal.cli.backup.files import warn_of_temporary_keys
from shoal.cli.backup.restore_progress import follow_restore, is_confirmed, print_undo
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.follower import Follower
from shoal.cli.consent import (
    accepted,
    add_consent_arguments,
    asking_again,
    confirmation_of,
    confirming,
    consent_of,
)
from shoal.cli.subcommands import Subcommands
from shoal.cli.times import parse_time
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.definition_restore import DefinitionRestoreRequest
from shoal.model.api.routes.shoal_routes import (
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
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.stored_causes import parse_cause


def add_commands(commands: Subcommands) -> None:
    parser = add_parser(commands, "restore", "restore an app's volumes, or the whole app")
    parser.description = (
        "restore an app's volumes, or the whole app; the present data is backed up, and then"
        " replaced"
    )
    add_connection_arguments(parser)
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
        ("--deploy", "also deploy the app from its backup: images, files, variables, secrets"),
        ("--lost", "only volumes whose node is down or removed"),
        ("--no-backup", "delete the present data without backing it up first"),
        ("--delete-first", "delete the present data before the download, if both do not fit"),
        ("--skip-data-check", "restore files even if PostgreSQL would not open them"),
        ("--dry-run", "show what would be restored"),
    ):
        parser.add_argument(flag, action="store_true", help=text)
    parser.add_argument(
        "--from-cluster",
        default="",
        type=str.strip,
        metavar="ID",
        help="with --deploy: whose app it is, if several clusters have backed up one there",
    )
    parser.add_argument(
        "--skip-volume",
        dest="skipped",
        action="append",
        default=[],
        type=str.strip,
        metavar="VOLUME",
        help="with --deploy: a volume that keeps its data, or starts empty; can be repeated",
    )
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
    add_consent_arguments(parser)
    add_source_arguments(parser)
    parser.set_defaults(action=_run)


def _run(arguments: argparse.Namespace) -> int:
    if arguments.backup == "":
        raise InvalidArgument("--backup is empty: see `shoal app backups`")
    if arguments.cancel and arguments.dry_run:
        raise InvalidArgument("--cancel has no dry run")
    _check_deploy_flags(arguments)
    if arguments.start_empty:
        others = (arguments.volumes, arguments.node, arguments.lost, arguments.no_backup)
        if arguments.dry_run or arguments.place or arguments.delete_first or any(others):
            raise InvalidArgument(
                "--start-empty applies to all waiting services of the app, and reads no"
                " backup: give it only --app"
            )
        return run_with_client(arguments, _start_empty)
    at = None if arguments.at is None else parse_time(arguments.at, SystemClock().now())
    source = named_source(arguments)
    if source is not None and not (arguments.dry_run or arguments.cancel):
        warn_of_temporary_keys(
            source.credentials,
            "If they expire before the restore ends, it fails: then repeat it with new keys.",
        )
    if arguments.deploy:
        arguments.request = DefinitionRestoreRequest(
            at=at,
            backup=arguments.backup or "",
            node=arguments.node,
            skip_backup=arguments.no_backup,
            source=source,
            cluster=arguments.from_cluster,
            skipped_volumes=tuple(arguments.skipped),
        )
        return run_with_client(arguments, restore_with_definition)
    arguments.request = RestoreRequest(
        at=at,
        backup=arguments.backup or "",
        volumes=tuple(arguments.volumes),
        lost=arguments.lost,
        skip_data_check=arguments.skip_data_check,
        delete_first=arguments.delete_first,
        node=arguments.node,
        skip_backup=arguments.no_backup,
        source=source,
    )
    return run_with_client(arguments, _cancel if arguments.cancel else _restore)


def _check_deploy_flags(arguments: argparse.Namespace) -> None:
    if not arguments.deploy:
        if arguments.from_cluster or arguments.skipped:
            raise InvalidArgument("--from-cluster and --skip-volume need --deploy")
    elif arguments.into:
        raise InvalidArgument(
            "--deploy keeps the app's name, which its images and settings may contain. For a"
            " copy, deploy the project under the new name, and use --into without --deploy"
        )
    elif arguments.volumes:
        raise InvalidArgument(
            "--deploy restores all volumes: leave some out with --skip-volume"
        )
    elif arguments.skip_data_check:
        raise InvalidArgument(
            "--deploy brings the backup's images: leave out --skip-data-check"
        )
    elif arguments.delete_first:
        raise InvalidArgument(
            "--deploy cannot be used with --delete-first. To make room, delete the app's old"
            " volumes with `shoal volume rm`, which loses their present data"
        )
    elif arguments.lost or arguments.cancel or arguments.start_empty:
        raise InvalidArgument("--deploy cannot be used with --lost, --cancel or --start-empty")


async def _cancel(client: Client, arguments: argparse.Namespace) -> int:
    app = arguments.into or await named_app(client, arguments)
    before = await _last_restore(client, app)
    await client.send("DELETE", APP_RESTORE_CANCEL.path(app=app))
    ended = await Follower().ask(_last_restore, client, app)
    aftermath = "The app keeps its present data."  # of a dismissed failure, or a rollout's job
    if ended is not None and ended != before and ended.state is RestoreState.FAILED:
        aftermath = printable(parse_cause(ended.error).detail.lstrip(". "))
        if ended.has_replaced_data:
            raise FailedPrecondition(
                f"it is too late to cancel the restore of {app}: only the check of its services"
                f" has ended. {aftermath}"
            )
    print(f"Cancelled the restore of {app}. {aftermath}")
    return 0


async def _last_restore(client: Client, app: str) -> RestoreStatus | None:
    content = await client.send("GET", APP_RESTORE_STATUS.path(app=app))
    return msgspec.json.decode(content, type=RestoreStatus | None)


async def _start_empty(client: Client, arguments: argparse.Namespace) -> int:
    app = arguments.into or await named_app(client, arguments)
    await client.send("POST", APP_START_EMPTY.path(app=app))
    print(f"The services of {app} no longer wait, and start with empty volumes.")
    return 0


async def _restore(client: Client, arguments: argparse.Namespace) -> int:
    return await asking_again(partial(_ask_and_restore, client, arguments))


async def _ask_and_restore(client: Client, arguments: argparse.Namespace) -> int:
    source = await named_app(client, arguments)
    app, request = arguments.into or source, replace(arguments.request, from_app=source)
    whole = app_command("restore", app, ("--deploy", *_source_flags(arguments)))
    other_way = f"Without the project, an admin can bring back the app itself: {whole}"
    try:
        path = APP_RESTORE_PLAN.path(app=app)
        plan = await client.call("POST", path, RestorePlan, body=request)
    except NotFound as error:
        if await _lacks(client, app, source):
            raise NotFound(f"{error}\n{other_way}") from error
        raise
    hints = [other_way] if not plan.services and await _lacks(client, app, source) else []
    if not plan.services and app != source:
        hints.append(_about_reading(app, source, plan, arguments))
    if not await is_confirmed(
        arguments, app, request.at, (*plan.effects, *hints), plan.refusal
    ):
        return 0
    request = replace(request, snapshots=tuple(volume.snapshot for volume in plan.volumes))
    # Every script needs --yes, so that accepts no risk. A person has just agreed to the plan.
    query = confirming((*plan.confirmations, *map(confirmation_of, plan.risks)))
    if arguments.yes:
        query = await accepted(plan.risks, consent_of(arguments)._replace(yes=False))
    path = APP_RESTORE.path(app=app)
    begun = await client.call("POST", path, RestoreStatus, body=request, query=query)
    status = await follow_restore(client, begun)
    deploy = shlex.join(("shoal", "deploy", "--app", app))
    if status.state is RestoreState.WAITING:
        print(f"Deploy {app} within a day to finish the restore: {deploy}")
        return 0
    print(f"Restored {status.app}.")
    if not plan.services and app != source:
        print(f"To run the data as a second app, beside {source}: {deploy}", *hints, sep="\n")
    elif not plan.services:
        print(f"Deploy the app to use the data: {deploy}")
    print_undo(status, arguments.place)
    return 0


def _about_reading(
    app: str, source: str, plan: RestorePlan, arguments: argparse.Namespace
) -> str:
    """Whoever restores into an app without services may only want to look at the files."""
    text = f"No service of {app} mounts the data, so `shoal cp` cannot read it before a deploy."
    if arguments.place or not plan.volumes:
        return text
    which = (
        ("--at", arguments.at) if arguments.at else ("--backup", arguments.backup or "latest")
    )
    copy = ("shoal", "cp", *which, f"{source}/{plan.volumes[0].source}:/PATH", ".")
    return f"{text} To get only some files, copy them from the backup: {shlex.join(copy)}"


async def _lacks(client: Client, app: str, source: str) -> bool:
    """Whether `--deploy` could apply."""
    return app == source and all(
        other.name != app for other in await list_apps(client) if other.services
    )


def _source_flags(arguments: argparse.Namespace) -> list[str]:
    flags = {
        "--from": arguments.place,
        "--s3-endpoint": arguments.s3_endpoint,
        "--s3-region": arguments.s3_region,
        "--s3-ca": arguments.s3_ca,
    }
    return [word for flag, value in flags.items() if value for word in (flag, str(value))]

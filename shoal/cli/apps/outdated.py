"""`shoal outdated`: shows moved tags and newer version tags."""

import argparse
import sys
from collections.abc import Sequence

from shoal.cli.client.api import Client
from shoal.cli.client.waiting import reminding
from shoal.cli.subcommands import set_action
from shoal.cli.tables import add_json_argument, local_time, print_json, print_table
from shoal.common.error_text import printable
from shoal.model.api.apps.outdated import (
    CheckRequest,
    ImageState,
    ImageStatus,
    OutdatedReport,
    counts_text,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import InvalidArgument, PermissionDenied


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("app", nargs="?", default="", metavar="APP", help="default: all apps")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--last", action="store_true", help="show the last check, and ask no registry"
    )
    mode.add_argument(
        "--no-cache", action="store_true", help="do not use tag lists of the last 10 minutes"
    )
    mode.add_argument(
        "--daily",
        nargs="?",
        const="on",
        choices=("on", "off"),
        help="check all apps every day, and send a summary to the alert channels",
    )
    add_json_argument(parser)
    set_action(parser, _run)


async def _run(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.daily:
        return await _set_daily(client, arguments)
    report = await _report(client, arguments)
    if arguments.json:
        print_json(report)
    elif report.images:
        _print_images(report.images, with_times=arguments.last)
    else:
        print("No apps are deployed.")
    sys.stdout.flush()
    if report.warning:
        print(printable(f"warning: {report.warning}"), file=sys.stderr)
    failed = [image for image in report.images if image.error]
    for image in failed:
        print(printable(f"{image.app}/{image.service}: {image.error}"), file=sys.stderr)
    return 1 if failed else 0


async def _report(client: Client, arguments: argparse.Namespace) -> OutdatedReport:
    if arguments.last:
        path = shoal_routes.OUTDATED_LIST.path()
        return await client.get(path, OutdatedReport, query={"app": arguments.app})
    path = shoal_routes.OUTDATED_CHECK.path()
    request = CheckRequest(app=arguments.app, no_cache=arguments.no_cache)
    try:
        with reminding("Still waiting for registries to respond"):
            return await client.call("POST", path, OutdatedReport, body=request)
    except PermissionDenied as error:
        raise PermissionDenied(f"{error}; `--last` shows the last check") from error


def _print_images(images: Sequence[ImageStatus], *, with_times: bool) -> None:
    def row(image: ImageStatus) -> tuple[str, ...]:
        is_explained = image.tag_moved or image.state is ImageState.SKIPPED
        note = f"({image.note})" if image.note and is_explained else ""
        checked = local_time(image.checked_at) if image.checked_at else "never"
        cells = f"{image.app}/{image.service}", image.image, image.state
        return (*cells, *[checked] * with_times, f"{image.updates} {note}".strip())

    headings = "SERVICE", "IMAGE", "STATE", *["CHECKED"] * with_times, "AVAILABLE"
    print_table(headings, map(row, images))
    print(f"\n{counts_text(images)}.")
    if not with_times and any(map(_has_cached_list, images)):
        print("Tag lists are up to 10 minutes old; --no-cache fetches them again.")
    if any(image.rejected for image in images):
        print(
            "To deploy a new digest, run `shoal update APP/SERVICE`. `shoal update APP` also"
            " takes the digests that failed or were rolled back."
        )
    elif any(image.tag_moved and not image.note for image in images):
        print("To deploy a new digest, run `shoal update APP`.")
    if any(image.newer_tags for image in images):
        print("To use a newer version, change the tag in the Compose file and deploy.")


def _has_cached_list(image: ImageStatus) -> bool:
    listed, checked = image.tags_listed_at, image.checked_at
    return listed is not None and checked is not None and listed < checked


async def _set_daily(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.app:
        raise InvalidArgument(f"--daily covers all apps: run it without {arguments.app}")
    is_on = arguments.daily == "on"
    route = shoal_routes.DAILY_CHECK_ON if is_on else shoal_routes.DAILY_CHECK_OFF
    report = await client.call(route.method, route.path(), OutdatedReport)
    if arguments.json:
        print_json(report)
    elif is_on:
        print("The daily check is on. It sends a summary when it finds something new.")
    else:
        print("The daily check is off.")
    if is_on and not report.has_channel:
        print(
            "warning: no alert channel receives warnings, so nobody gets the summary: add one"
            " with `shoal alerts add`",
            file=sys.stderr,
        )
    return 0

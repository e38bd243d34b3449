"""What `shoal top` and `shoal df` share: their arguments, request and exit status."""

import argparse
import sys
from collections.abc import Sequence

from shoal.cli.apps.app_selection import add_optional_app, app_name
from shoal.cli.client.api import Client
from shoal.cli.client.waiting import answer_within
from shoal.cli.tables import add_json_argument
from shoal.common.error_text import printable
from shoal.model.api.routes.route import Route
from shoal.model.api.usage import Capacity, MissingNode
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import format_size


def add_report_arguments(parser: argparse.ArgumentParser) -> None:
    add_optional_app(parser, "show this app in detail (default: all apps and nodes)")
    parser.add_argument(
        "-a", "--app", dest="app_flag", metavar="APP", type=app_name, help="the same as APP"
    )
    add_json_argument(parser)


def named_app(arguments: argparse.Namespace) -> str:
    names = {arguments.app, arguments.app_flag} - {None}
    if len(names) > 1:
        raise InvalidArgument(f"name one app, not {' and '.join(sorted(names))}")
    return str(next(iter(names), ""))


async def fetch[T](client: Client, route: Route, kind: type[T], app: str) -> T:
    async with answer_within(client.url):
        return await client.get(route.path(), kind, query={"app": app})


def capacity_text(capacity: Capacity) -> str:
    share = capacity.used / capacity.total if capacity.total else 0
    return f"{format_size(capacity.used)} of {format_size(capacity.total)} ({share:.0%})"


def exit_status(missing: Sequence[MissingNode]) -> int:
    """Name the nodes that the figures lack. A script must not take those for the whole."""
    sys.stdout.flush()
    for gap in missing:
        print(printable(f"shoal: the figures lack {gap.node}: {gap.reason}"), file=sys.stderr)
    return 1 if missing else 0

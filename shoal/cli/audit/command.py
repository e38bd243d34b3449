"""`shoal audit`: merges the cluster's and the nodes' audit logs into one list."""

import argparse
import sys

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.tables import add_json_argument, local_time, print_json, print_table
from shoal.cli.times import bound_for_query, parse_bound
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.access.audit import KEPT_ENTRIES, Entries, Entry, Selection
from shoal.model.api.routes.shoal_routes import AUDIT_LOG, HOST_AUDIT_LOG, TIMELINE
from shoal.model.errors import NotFound, Unavailable


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    add = parser.add_argument
    add("words", nargs="*", metavar="WORD", help="only entries that have all of these words")
    add("--since", metavar="TIME", help="such as 2h, 14:30 or 'yesterday 18:00'")
    add("--until", metavar="TIME", help="only entries before this time")
    add("--caller", metavar="NAME", help="only actions by this user or container")
    add("--kind", metavar="KINDS", help="only these kinds of object, such as service,secret")
    add(
        "-n",
        "--limit",
        metavar="N",
        type=int,
        default=Selection().limit,
        help=f"the newest N entries (default %(default)s, at most {KEPT_ENTRIES})",
    )
    add(
        "--timeline", action="store_true", help="show deploys, crashes and node changes instead"
    )
    add_json_argument(parser, "print a line of JSON for each entry")


def run(arguments: argparse.Namespace) -> int:
    arguments.since = _bound(arguments.since, "--since")
    arguments.until = _bound(arguments.until, "--until")
    return run_with_client(arguments, _audit, needs_manager=arguments.timeline)


def _bound(text: str | None, flag: str) -> str | None:
    if text is None or text in ("", "0"):
        return None
    return bound_for_query(text, parse_bound(text, flag, SystemClock().now()))


async def _audit(client: Client, arguments: argparse.Namespace) -> int:
    given = {k: getattr(arguments, k) for k in ("since", "until", "caller", "kind", "limit")}
    query = {k: str(v) for k, v in given.items() if v is not None}
    query["search"] = " ".join(arguments.words)
    if arguments.timeline:
        found = await client.get(TIMELINE.path(), Entries, query=query)
    else:
        found = await _gather(client, query)
    if arguments.json:
        for entry in reversed(found.entries):
            print_json(entry)
    else:
        print_table(
            ("TIME", "USER", "ACTION", "NAME", "NODE", "DETAIL"),
            map(_row, reversed(found.entries)),
        )
    for warning in found.warnings:
        print(f"shoal: {printable(warning)}", file=sys.stderr)
    return 0


async def _gather(client: Client, query: dict[str, str]) -> Entries:
    try:
        return await client.get(AUDIT_LOG.path(), Entries, query=query)
    except NotFound as error:
        raise NotFound(f"{client.url} keeps no audit log: it is not Shoal") from error
    except Unavailable:
        own = await client.get(HOST_AUDIT_LOG.path(), Entries, query=query)
        warning = "no manager responds on this node, so only this node's actions are shown"
        return Entries(entries=own.entries, warnings=(warning,))


def _row(entry: Entry) -> tuple[str, ...]:
    failure = f"failed: {entry.error}" if entry.error else ""
    return (
        local_time(entry.time),
        str(entry.caller),
        f"{entry.kind} {entry.action}",
        entry.name or "-",
        entry.host or "-",
        "; ".join(filter(None, (failure, entry.detail))),
    )

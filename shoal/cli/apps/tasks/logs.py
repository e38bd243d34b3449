"""`shoal logs`: prints an app's logs from all nodes by time, prefixed with task names."""

import argparse
import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import target_name
from shoal.cli.apps.tasks.log_printer import LogPrinter
from shoal.cli.apps.tasks.log_sources import LogSource, find_sources
from shoal.cli.apps.tasks.request_printer import RequestPrinter, check_request_flags
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.service_specs import specs_by_id
from shoal.cli.tables import add_json_argument
from shoal.cli.times import bound_for_query, parse_bound
from shoal.common.clock import SystemClock
from shoal.common.engine_http.timestamps import from_nanoseconds
from shoal.model.api.missing_answers import LINES
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.logs.search import LEVELS, MAX_CONTEXT


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add(
        "target",
        nargs="*",
        type=target_name,
        metavar="APP[/SERVICE[.REPLICA]]",
        help="or services of the selected app (default: the selected app)",
    )
    text = "include removed tasks and services (implied by --since, --until, --grep, --level)"
    add("-a", "--all", action="store_true", help=text)
    add(
        "-f",
        "--follow",
        action="store_true",
        help="follow log output, including new tasks and services",
    )
    add("-n", "--tail", type=_line_count, default="all", metavar="N", help="lines per task")
    add("--since", default="", metavar="TIME", help="such as 10m, 14:30 or 'yesterday 18:00'")
    add("--until", default="", metavar="TIME", help="only lines before this time")
    add(
        "--grep",
        default="",
        metavar="PATTERN",
        help="only lines that match a regular expression",
    )
    for flags, text in (
        (("-A", "--after-context"), "also print N lines of the task after each match"),
        (("-B", "--before-context"), "also print N lines of the task before each match"),
    ):
        add(*flags, type=_context_count, metavar="N", help=text)
    add("-C", dest="around", type=_context_count, metavar="N", help="the same as -A N -B N")
    add(
        "--level",
        type=lambda text: text.lower().replace("warning", "warn"),
        choices=LEVELS[1:],
        help="only lines of this level or a more severe one, with their stack traces",
    )
    add(
        "--requests",
        action="store_true",
        help="show the requests that failed or were slow at the ingress, not the tasks' output",
    )
    add("--task", type=_task_id, metavar="ID", help="only this task, also if it was removed")
    add("-t", "--timestamps", action="store_true", help="show timestamps")
    add("--no-log-prefix", action="store_true", help="do not print task names")
    add_json_argument(parser, "print one JSON object for each line")
    add_app_argument(parser, short=False)
    add_connection_arguments(parser)


def _line_count(text: str) -> str:
    if text != "all" and not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is neither a number of lines nor 'all'")
    return text.lstrip("0")[:18] or "0"  # still far more lines than a log has


def _task_id(text: str) -> str:
    if not (text.isascii() and text.isalnum()):
        raise argparse.ArgumentTypeError(f"{text!r} is not the ID of a task")
    return text.lower()


def _context_count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 9 and int(text) <= MAX_CONTEXT):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 0 to {MAX_CONTEXT}")
    return int(text)


def run(arguments: argparse.Namespace) -> int:
    _read_times(arguments)
    before, after, around = arguments.before_context, arguments.after_context, arguments.around
    arguments.lines_before = (around or 0) if before is None else before
    arguments.lines_after = (around or 0) if after is None else after
    is_searched = bool(arguments.grep or arguments.level)
    if arguments.requests:
        check_request_flags(arguments)
    if (arguments.lines_before or arguments.lines_after) and not is_searched:
        raise InvalidArgument(
            "-A, -B and -C print the lines around a match: add --grep or --level"
        )
    if arguments.since or arguments.until or arguments.task or is_searched:
        arguments.all = True
    return run_with_client(arguments, _show_logs)


def _read_times(arguments: argparse.Namespace) -> None:
    """Set `after` and `before`, as the search takes them."""
    now = SystemClock().now()
    since, until = (
        _read_time(text, flag, now) if text not in ("", "0") else None
        for flag, text in (("--since", arguments.since), ("--until", arguments.until))
    )
    if until is not None and arguments.follow:
        raise InvalidArgument("--until cannot be combined with --follow")
    if until is not None and since is not None and until < since:
        raise InvalidArgument("--since is later than --until: write --since 2h --until 1h")
    # The search excludes a line at exactly `after`.
    arguments.after = bound_for_query(arguments.since, max(since or 0, 1) - 1)
    arguments.before = "" if until is None else bound_for_query(arguments.until, until)


def _read_time(text: str, flag: str, now: datetime) -> int:
    """Say so if a date does not mean local time, as `14:30` and `yesterday` do."""
    # Here a date without a zone is in UTC, as the timestamps of lines are.
    bound = parse_bound(text, flag, now, UTC)
    with suppress(InvalidArgument, ValueError, OverflowError):  # outside of the calendar
        if bound != parse_bound(text, flag, now):
            local = from_nanoseconds(bound).astimezone()
            print(
                f"shoal: {flag}: a date without a zone is in UTC, so this is"
                f" {local:%Y-%m-%d %H:%M %Z} in local time. To choose a zone, add one such as"
                f" {local:%z} or UTC",
                file=sys.stderr,
            )
    return bound


async def _show_logs(client: Client, arguments: argparse.Namespace) -> int:
    if not (sources := await find_sources(client, arguments, arguments.target)):
        return 0
    if arguments.requests:
        return await RequestPrinter(sources, arguments).print_requests(client)
    removed = [source for source in sources if not (source.services or source.is_outside_apps)]
    if len(sources) > 1 and (
        app := next((removal.app for removal in removed if removal.is_app), "")
    ):
        raise InvalidArgument(f"app {app} was removed: read its logs with a command of its own")
    is_over = len(removed) == len(sources)
    arguments.all = arguments.all or bool(removed)
    arguments.follow = arguments.follow and not is_over
    printer = LogPrinter(client, sources, arguments)
    await printer.print_logs(_query(sources, arguments, only_ended=is_over))
    if not printer.has_printed:
        await _check_log_drivers(client, sources)
    if arguments.task:
        return _task_status(printer, arguments.task)
    hosts = {replica.host for source in sources for replica in source.replicas}
    return int(any((LINES, host) in printer.warned for host in hosts))


def _task_status(printer: LogPrinter, task: str) -> int:
    """Return the exit status for --task, and explain an empty output."""
    if printer.has_printed:
        return 0
    if printer.warned:  # the task may have run on the node that the warning names
        return 1
    print(
        f"shoal: no lines of task {task} were found: it wrote none that match, its log has"
        " expired, or this is not the full ID of a task of this app or service",
        file=sys.stderr,
    )
    return 0


def _query(
    sources: Sequence[LogSource], arguments: argparse.Namespace, *, only_ended: bool
) -> list[tuple[str, str]]:
    options = {
        "before": arguments.before,
        "task": arguments.task,
        "search": arguments.grep,
        "level": arguments.level,
        "traces": int(bool(arguments.level)),
        "linesbefore": arguments.lines_before,
        "linesafter": arguments.lines_after,
        "ended": int(only_ended),
        "archived": str(int(arguments.all)),
    }
    query = [parameter for source in sources for parameter in source.selection]
    return query + [(name, str(value)) for name, value in options.items() if value]


async def _check_log_drivers(client: Client, sources: Sequence[LogSource]) -> None:
    names = {service.id: service.name for source in sources for service in source.services}
    for service_id, spec in (await specs_by_id(client, list(names))).items():
        driver = spec.task_template.log_driver
        if driver is not None and driver.name == "none":
            raise FailedPrecondition(
                f"{names[service_id]} keeps no log: its log driver is none"
            )

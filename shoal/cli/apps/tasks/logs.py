"""`shoal logs`: prints an app's logs from all nodes by time, prefixed with task names."""

import argparse
import os
import sys
import zlib
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import (
    Replica,
    Target,
    find_target,
    list_replicas,
    qualified_name,
    service_spec,
    target_name,
)
from shoal.cli.apps.tasks.log_reader import search_logs
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.tables import add_json_argument
from shoal.common.clock import SystemClock
from shoal.common.engine_http.timestamps import format_nanoseconds, parse_nanoseconds
from shoal.common.error_text import printable
from shoal.model.api.missing_answers import LINES, missing_answer
from shoal.model.apps.names import service_name, service_prefixes
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.json_names import FullJSON
from shoal.model.formats.units import parse_long_duration
from shoal.model.logs.search import LEVELS, LogEntry

_COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
_MAX_TAIL = 10**9
_PART_BYTES = 1 << 20
"""Nodes send a longer line in parts."""


class _JsonLine(FullJSON, frozen=True, kw_only=True):
    time: str
    service: str
    replica: str
    task_id: str
    node: str
    stream: str
    level: str
    text: str


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP[/SERVICE[.REPLICA]]",
        help="or a service of the selected app (default: the selected app)",
    )
    text = "include removed tasks (implied by --since, --until, --grep and --level)"
    add("-a", "--all", action="store_true", help=text)
    add("-f", "--follow", action="store_true", help="follow log output, including new tasks")
    add("-n", "--tail", type=_line_count, default="all", metavar="N", help="lines per task")
    add("--since", default="", metavar="TIME", help="such as 10m or 2026-01-02T13:00:00Z")
    add("--until", default="", metavar="TIME", help="only lines before this time")
    add(
        "--grep",
        default="",
        metavar="PATTERN",
        help="only lines that match a regular expression",
    )
    add(
        "--level",
        type=lambda text: text.lower().replace("warning", "warn"),
        choices=LEVELS[1:],
        help="only lines of this level or a more severe one",
    )
    add("-t", "--timestamps", action="store_true", help="show timestamps")
    add("--no-log-prefix", action="store_true", help="do not print task names")
    add_json_argument(parser, "print one JSON object for each line")
    add_app_argument(parser, short=False)
    add_connection_arguments(parser)


def _line_count(text: str) -> str:
    if text != "all" and not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is neither a number of lines nor 'all'")
    return text.lstrip("0")[:18] or "0"  # still far more lines than a log has


def run(arguments: argparse.Namespace) -> int:
    now = SystemClock().now()
    since, until = (
        parse_nanoseconds(text, flag, now) if text not in ("", "0") else None
        for flag, text in (("--since", arguments.since), ("--until", arguments.until))
    )
    if until is not None and arguments.follow:
        raise InvalidArgument("--until cannot be combined with --follow")
    if until is not None and since is not None and until < since:
        raise InvalidArgument("--since is later than --until: write --since 2h --until 1h")
    if arguments.since or arguments.until or arguments.grep or arguments.level:
        arguments.all = True
    # Durations are left to the manager's clock. The search excludes a line at exactly `after`.
    arguments.after = format_nanoseconds(max(since or 0, 1) - 1)
    with suppress(ValueError):
        if parse_long_duration(arguments.since):
            arguments.after = arguments.since
    arguments.before = "" if until is None else arguments.until
    return run_with_client(arguments, _show_logs)


async def _show_logs(client: Client, arguments: argparse.Namespace) -> int:
    arguments.target = await qualified_name(
        client, arguments, arguments.target, may_be_gone=True
    )
    try:
        target = _with_candidates(await find_target(client, arguments.target))
        replicas = await list_replicas(client, target)
    except NotFound:
        if not await _show_removed(client, arguments):
            raise
        return 0
    if not target.services:
        await _show_removed(client, arguments)
        return 0
    printer = _LogPrinter(client, target, replicas, arguments)
    await printer.print_logs([("service", service.id) for service in target.services])
    if not printer.has_printed:
        for service in target.services:
            driver = (await service_spec(client, service)).task_template.log_driver
            if driver is not None and driver.name == "none":
                raise FailedPrecondition(f"{service.name} keeps no log: its log driver is none")
    return int(any((LINES, replica.host) in printer.warned for replica in replicas))


def _with_candidates(target: Target) -> Target:
    """Add the new version of each service that has a canary, as `web-canary`."""
    candidates = (
        replace(service, name=f"{service.name}-canary", id=service.canary.candidate_id)
        for service in target.services
        if service.canary is not None and service.canary.candidate_id
    )
    return target if target.replica else Target([*target.services, *candidates])


async def _show_removed(client: Client, arguments: argparse.Namespace) -> bool:
    """Print the logs of a removed app, service or replica. Return whether any exist."""
    app, _, rest = arguments.target.partition("/")
    name = rest.partition(".")[0]
    arguments.all, arguments.follow = True, False
    printer = _LogPrinter(client, Target([], rest if "." in rest else ""), [], arguments)
    selections = [("service", service_name(app, name) if name else app)]
    for selection in selections if name else (*selections, ("app", app)):
        # COMPAT(peer 0.1): A manager of 0.1 answers 404, as any does if the app is hidden from
        # this user.
        with suppress(NotFound):
            await printer.print_logs([selection, ("ended", "1")])
            is_filtered = (
                arguments.since or arguments.until or arguments.grep or arguments.level
            )
            if printer.has_printed or (is_filtered and await _has_lines(client, selection)):
                return True
    return False


async def _has_lines(client: Client, selection: tuple[str, str]) -> bool:
    query = [selection, ("ended", "1"), ("tail", "1")]
    return any([page.lines async for page in search_logs(client, query, "1", follow=False)])


def _key_in_app(app: str, service: str) -> str:
    """Return `web` for `shop_web`."""
    return service.removeprefix(next(filter(service.startswith, service_prefixes(app)), ""))


def _replaced_tasks(replicas: Sequence[Replica]) -> set[str]:
    """Return the IDs of exited tasks that another task has replaced in their slot."""
    started = [replica for replica in replicas if replica.container_id]
    started.sort(key=lambda each: (each.is_live, each.since))
    current = {replica.name: replica for replica in started}
    return {
        replica.task_id
        for replica in started
        if not replica.is_live and current[replica.name] != replica
    }


def _task_id(line: LogEntry) -> str:
    return line.task.rpartition(".")[2]


def _data(line: LogEntry) -> bytes:
    return line.data or f"{line.text}\n".encode()


class _LogPrinter:
    def __init__(
        self,
        client: Client,
        target: Target,
        replicas: Sequence[Replica],
        arguments: argparse.Namespace,
    ) -> None:
        self._client = client
        self._target = target
        self._arguments = arguments
        self._names: dict[str, str] = {}
        self._width = 0
        self._has_color = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
        self._hidden = set() if arguments.all else _replaced_tasks(replicas)
        self._begun: dict[tuple[str, str], LogEntry] = {}
        self.warned: set[tuple[str, str] | str] = set()
        self.has_printed = False
        self._learn_names(replicas)

    def _learn_names(self, replicas: Sequence[Replica]) -> None:
        self._names |= {replica.task_id: replica.name for replica in replicas}
        self._width = max(map(len, self._names.values()), default=0)

    async def print_logs(self, selection: list[tuple[str, str]]) -> None:
        """Print the lines by time. With --tail, they are held back until all are known."""
        flags = self._arguments
        tail = None if flags.tail == "all" else min(int(flags.tail), _MAX_TAIL)
        options = {
            "before": flags.before,
            "search": flags.grep,
            "level": flags.level,
            "tail": "" if tail is None else str(tail),
            "archived": str(int(flags.all)),
        }
        query = selection + [(name, value) for name, value in options.items() if value]
        tails = defaultdict[str, deque[LogEntry]](lambda: deque(maxlen=tail))
        is_past = True
        async for page in search_logs(self._client, query, flags.after, follow=flags.follow):
            await self._name_tasks(page.lines, is_past=is_past)
            lines = list(self._joined(page.lines, is_last=is_past and not page.next))
            if is_past and tail is not None:
                for line in lines:
                    tails[line.task].append(line)
                lines = (
                    [] if page.next else sorted(chain(*tails.values()), key=attrgetter("time"))
                )
            is_past = is_past and bool(page.next)
            self._print(lines)
            self._warn(page.warnings)

    async def _name_tasks(self, lines: Sequence[LogEntry], *, is_past: bool) -> None:
        new = {_task_id(line): line for line in lines if _task_id(line) not in self._names}
        if new and self._target.services and not (is_past and self._arguments.all):
            self._learn_names(await list_replicas(self._client, Target(self._target.services)))
        app = self._arguments.target.partition("/")[0]
        for task_id in new.keys() - self._names.keys():  # managers no longer list it
            service, slot, _ = new[task_id].task.rsplit(".", 2)
            place = slot if slot.isdigit() else new[task_id].host
            self._names[task_id] = f"{_key_in_app(app, service)}.{place}"
            if is_past and not self._arguments.all:
                self._hidden.add(task_id)

    def _joined(self, lines: Iterable[LogEntry], *, is_last: bool) -> Iterator[LogEntry]:
        """Put the parts of very long lines together."""
        for line in lines:
            key, whole = (line.task, line.stream), line
            if (begun := self._begun.pop(key, None)) and line.offset:
                whole = replace(line, data=begun.data + _data(line))
            elif begun:
                yield begun
            if len(line.data) >= _PART_BYTES and not line.data.endswith(b"\n"):
                self._begun[key] = whole
            else:
                yield whole
        if is_last:
            yield from (self._begun.pop(key) for key in list(self._begun))

    def _warn(self, warnings: Iterable[str]) -> None:
        """Print one warning for each node, however many pages repeat it."""
        for warning in warnings:
            missing = missing_answer(warning)
            subject = (missing.what, missing.node) if missing else warning
            if subject not in self.warned:
                self.warned.add(subject)
                print(f"shoal: {printable(warning)}", file=sys.stderr)

    def _print(self, lines: Iterable[LogEntry]) -> None:
        for line in lines:
            name = self._names[task_id := _task_id(line)]
            if self._target.replica in ("", name) and task_id not in self._hidden:
                self.has_printed = True
                sys.stdout.buffer.write(self._formatted(line, name) + b"\n")
        sys.stdout.buffer.flush()

    def _formatted(self, line: LogEntry, name: str) -> bytes:
        text = _data(line).removesuffix(b"\n").removesuffix(b"\r")
        if not self._arguments.json:
            time = f"{line.time} ".encode() if self._arguments.timestamps else b""
            return self._prefix(name) + time + text
        shown = _JsonLine(
            time=line.time,
            service=name.removesuffix(f".{line.host}")
            if name.endswith(f".{line.host}")
            else name.rpartition(".")[0],
            replica=name,
            task_id=_task_id(line),
            node=line.host,
            stream=line.stream,
            level=line.level,
            text=text.decode(errors="replace"),
        )
        return msgspec.json.encode(shown)

    def _prefix(self, name: str) -> bytes:
        if self._arguments.no_log_prefix:
            return b""
        prefix = f"{name:{self._width}} | ".encode()
        if not self._has_color:
            return prefix
        return b"\x1b[%dm%s\x1b[0m" % (
            _COLORS[zlib.crc32(name.encode()) % len(_COLORS)],
            prefix,
        )

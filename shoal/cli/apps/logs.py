"""`shoal logs`: prints an app's logs from all nodes, prefixed with task names."""

import argparse
import asyncio
import os
import sys
import zlib
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.log_reader import LogLine, read_kept_logs, read_log
from shoal.cli.apps.targets import (
    Replica,
    Target,
    find_target,
    list_replicas,
    qualified_name,
    target_name,
)
from shoal.cli.client.api import Client, Query
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.common.clock import SystemClock
from shoal.common.engine_http.timestamps import parse_datetime
from shoal.model.api.apps import ServiceStatus
from shoal.model.apps.names import service_name, service_prefixes
from shoal.model.errors import ClusterError, NotFound
from shoal.model.logs.search import LogPage

_COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP[/SERVICE[.REPLICA]]",
        help="or a service of the selected app (default: the selected app)",
    )
    add("-a", "--all", action="store_true", help="include removed tasks (implied by --since)")
    add("-f", "--follow", action="store_true", help="follow log output, including new tasks")
    add("-n", "--tail", type=_line_count, default="all", metavar="N", help="lines per task")
    add("--since", default="", metavar="TIME", help="such as 10m or 2026-01-02T13:00:00Z")
    add("-t", "--timestamps", action="store_true", help="show timestamps")
    add("--no-log-prefix", action="store_true", help="do not print task names")
    add_app_argument(parser, short=False)
    add_connection_arguments(parser)


def _line_count(text: str) -> str:
    if text != "all" and not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is neither a number of lines nor 'all'")
    return text


def run(arguments: argparse.Namespace) -> int:
    parse_datetime(arguments.since, "--since", SystemClock().now())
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
    query = {
        "follow": str(int(arguments.follow)),
        "tail": arguments.tail,
        "since": arguments.since,
    }
    printer = _LogPrinter(client, target, replicas, arguments)
    async with asyncio.TaskGroup() as group:
        readers = [
            group.create_task(printer.print_service(service, query), name=service.name)
            for service in target.services
        ]
    return max(reader.result() for reader in readers)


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
    printer = _LogPrinter(client, Target([], rest if "." in rest else ""), [], arguments)
    service = service_name(app, name) if name else app
    await printer.print_kept({"service": service}, lambda _: name or app)
    if not name and not printer.has_printed:
        await printer.print_kept({"app": app}, partial(_key_in_app, app))
    return printer.has_printed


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


class _LogPrinter:
    def __init__(
        self,
        client: Client,
        target: Target,
        replicas: Sequence[Replica],
        arguments: argparse.Namespace,
    ) -> None:
        self._client = client
        self._replica = target.replica
        self._arguments = arguments
        self._names: dict[str, str] = {}
        self._width = 0
        self._has_color = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
        self._hidden = set() if arguments.all or arguments.since else _replaced_tasks(replicas)
        self._listed = {replica.task_id for replica in replicas}
        self._warned: set[str] = set()
        self.has_printed = False
        self._learn_names(replicas)

    def _learn_names(self, replicas: Sequence[Replica]) -> None:
        self._names |= {replica.task_id: replica.name for replica in replicas}
        self._width = max(map(len, self._names.values()), default=0)

    async def print_service(self, service: ServiceStatus, query: Query) -> int:
        """Print a service's log and return the exit status; other logs continue if it fails."""
        try:
            await self.print_kept({"service": service.id}, lambda _: service.name)
            async for lines in read_log(self._client, service, query):
                if unknown := {line.task_id for line in lines} - self._names.keys():
                    # in case the task is already removed
                    self._names |= dict.fromkeys(unknown, service.name)
                    self._learn_names(await list_replicas(self._client, Target([service])))
                self._print(lines)
        except ClusterError as error:
            self._warn(str(error).splitlines())
            return 1
        return 0

    async def print_kept(self, selection: Query, name_of: Callable[[str], str]) -> None:
        """With --all or --since, print logs of tasks that managers no longer list.

        `name_of` turns the cluster name of a service into the name to print.
        """
        arguments = self._arguments
        if not (arguments.all or arguments.since):
            return
        limit = None if arguments.tail == "all" else min(int(arguments.tail), sys.maxsize)
        tails = defaultdict[str, deque[LogLine]](lambda: deque(maxlen=limit))
        warnings: set[str] = set()
        async for page in read_kept_logs(self._client, selection, arguments.since):
            warnings.update(page.warnings)
            lines = list(self._unlisted(page, name_of))
            if limit is None:
                self._print(lines)
            else:
                for line in lines:
                    tails[line.task_id].append(line)
        for lines_of_task in tails.values():
            self._print(lines_of_task)
        self._warn(sorted(warnings))

    def _warn(self, warnings: Iterable[str]) -> None:
        """Print one warning for each node, however many requests miss its logs."""
        for warning in warnings:
            subject = warning.partition(" are missing: ")[0]
            if subject not in self._warned:
                self._warned.add(subject)
                print(f"shoal: {warning}", file=sys.stderr)

    def _unlisted(self, page: LogPage, name_of: Callable[[str], str]) -> Iterator[LogLine]:
        for line in page.lines:
            service, slot, task_id = line.task.rsplit(".", 2)
            if task_id not in self._listed:
                name = name_of(service)
                self._names[task_id] = f"{name}.{slot if slot.isdigit() else line.host}"
                yield LogLine(task_id, line.time.encode(), line.text.encode())

    def _print(self, lines: Sequence[LogLine]) -> None:
        for line in lines:
            name = self._names[line.task_id]
            if self._replica in ("", name) and line.task_id not in self._hidden:
                self.has_printed = True
                time = line.timestamp + b" " if self._arguments.timestamps else b""
                sys.stdout.buffer.write(self._prefix(name) + time + line.text + b"\n")
        sys.stdout.buffer.flush()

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

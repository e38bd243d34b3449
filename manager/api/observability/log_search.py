"""`GET /shoal/v1/logs`: merges the nodes' pages of log lines, then streams new lines.

The nodes run the search; the manager never compiles the pattern.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import aclosing

import msgspec
from aiohttp import web

from manager.access.app_views import service_names
from manager.api.backend import Backend
from manager.api.observability.host_query import HostQuery
from manager.api.observability.log_history import merged_history
from manager.api.observability.selection import (
    nodes_to_ask,
    removed_app_prefixes,
    selected_node,
    selected_owners,
    selected_services,
)
from manager.cluster_objects.lookup import find_task
from manager.state.view import View
from shoal.common.aio.concurrent import alongside, first_error
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps
from shoal.common.engine_http.timestamps import (
    format_nanoseconds,
    parse_nanoseconds,
    to_nanoseconds,
)
from shoal.model.api.missing_answers import LINES, MissingAnswer
from shoal.model.api.routes.shoal_routes import HOST_LOG_SEARCH
from shoal.model.apps.lifecycle import origin_name
from shoal.model.errors import ClusterError, ErrorCode, InvalidArgument, NotFound, Unavailable
from shoal.model.ids import NodeID
from shoal.model.logs.search import (
    CONTENT_TYPE,
    DEFAULT_LIMIT,
    LEVELS,
    MAX_CONTEXT,
    MAX_LIMIT,
    MAX_PATTERN_LENGTH,
    LogEntry,
    LogPage,
    LogSearch,
    merge_pages,
)
from shoal.model.objects import Node
from shoal.model.states import NodeState

_RETRY_SECONDS = 2.0
_MAX_TAIL = 10**9


async def serve_logs(backend: Backend, call: Call) -> web.StreamResponse:
    view = backend.operations.memory
    task, node = _selected_task(view, call.text("task"))
    search, hosts = search_of(backend, call, task), HostQuery(backend, HOST_LOG_SEARCH.path())
    node = selected_node(view, call) or node
    with first_error():
        return await ClusterSearch(backend, hosts, search, node).serve(call)


def _selected_task(view: View, text: str) -> tuple[str, NodeID | None]:
    """Return a task's id and node; the node is None for a task not in the store."""
    if not text:
        return "", None
    try:
        task = find_task(view, text)
    except NotFound:
        return text.rpartition(".")[2] or text, None
    return task.id, task.node_id


def search_of(backend: Backend, call: Call, task: str) -> LogSearch:
    def time(name: str) -> str:
        text = call.text(name)
        return text and format_nanoseconds(parse_nanoseconds(text, name, backend.clock.now()))

    pattern, limit = call.text("search"), call.number("limit", DEFAULT_LIMIT)
    level = call.text("level").lower().replace("warning", "warn")
    if not call.flag("regex", default=True):
        pattern = re.escape(pattern).replace("\\ ", " ")
    if len(pattern) > MAX_PATTERN_LENGTH:
        raise InvalidArgument(
            f"search: a pattern has at most {MAX_PATTERN_LENGTH} characters", field="search"
        )
    if not 1 <= limit <= MAX_LIMIT:
        raise InvalidArgument(f"limit: {limit} is not between 1 and {MAX_LIMIT}", field="limit")
    if level not in LEVELS:
        raise InvalidArgument(
            f"level: {level!r} is not one of {', '.join(LEVELS[1:])}", field="level"
        )
    whole, tail = call.flag("whole"), call.number("tail", -1)
    if call.text("tail") and not (whole and 0 <= tail <= _MAX_TAIL):
        raise InvalidArgument(f"tail: it needs whole=1, and 0 to {_MAX_TAIL}", field="tail")
    if call.flag("follow") and ((call.text("after") and not whole) or call.text("before")):
        raise InvalidArgument(
            "follow cannot be combined with after or before", field="follow"
        ).with_code(ErrorCode.FOLLOW_WITH_RANGE)
    view = backend.operations.memory
    prefixes = removed_app_prefixes(view, call)
    return LogSearch(
        services=frozenset() if prefixes else selected_services(view, call, checks_owners=True),
        prefixes=prefixes,
        task=task,
        pattern=pattern,
        ignore_case=call.flag("ignorecase"),
        also_as_text=not call.text("regex"),
        level=level,
        after=time("after") or ("0" if whole else ""),
        before=time("before"),
        limit=limit,
        follow=call.flag("follow"),
        ended=call.flag("ended"),
        whole=whole,
        tail=None if tail < 0 else tail,
        skips_archive=not call.flag("archived", default=True),
        owners=None if prefixes else selected_owners(view, call),
        # A client that counts lines for `tail` would keep only the end of a trace.
        keeps_traces=call.flag("traces", default=tail < 0),
        lines_before=_context_lines(call, "linesbefore"),
        lines_after=_context_lines(call, "linesafter"),
    )


def _context_lines(call: Call, name: str) -> int:
    if not 0 <= (count := call.number(name, 0)) <= MAX_CONTEXT:
        raise InvalidArgument(f"{name}: {count} is not between 0 and {MAX_CONTEXT}", field=name)
    return count


class ClusterSearch:
    """One log search across the cluster."""

    def __init__(
        self, backend: Backend, hosts: HostQuery, search: LogSearch, node: NodeID | None
    ) -> None:
        self._memory = backend.operations.memory
        self._hosts = hosts
        self._search = search
        self._node = node
        self._since = {
            name: format_nanoseconds(to_nanoseconds(time))
            for name, time in service_names(self._memory).items()
        }
        self._started_at = format_nanoseconds(to_nanoseconds(backend.clock.now()))
        self._lines = asyncio.Queue[tuple[LogEntry, ...]](1)
        self._reached: dict[NodeID, str] = {}  # how far each node's log has been read
        self._broken: dict[NodeID, str] = {}
        self._skipped: tuple[str, ...] = ()
        self._first_page = LogPage()
        self._nodes = [
            one for one in nodes_to_ask(self._memory, node) if self._may_have_lines(one)
        ]
        self._awaited = {target.id for target in self._nodes}
        self._history = {node.id: asyncio.Queue[LogPage](1) for node in self._nodes}
        self._all_answered = asyncio.Event()

    def _may_have_lines(self, node: Node) -> bool:
        """Without the archives, a node that has no task of the services need not be up."""
        search = self._search
        if not (search.skips_archive and search.services) or (
            search.follow and node.is_connected
        ):
            return True
        tasks = self._memory.tasks_of_node(node.id)
        services = filter(None, (self._memory.service(task.service_id) for task in tasks))
        return any(
            not search.services.isdisjoint(
                (service.spec.name, origin_name(service.spec.labels))
            )
            for service in services
        )

    async def serve(self, call: Call, notices: tuple[str, ...] = ()) -> web.StreamResponse:
        """Stream the pages. `notices` are warnings that hold for the whole search."""
        async with asyncio.TaskGroup() as group:
            for node in self._nodes:
                group.create_task(self._read(node), name="log search")
            if self._search.follow:
                group.create_task(
                    self._add_new_hosts(group, set(self._awaited)), name="new hosts"
                )
            pages = merged_history(self._history) if self._search.whole else self._one_page()
            first = await anext(pages)  # a refusal is raised before the response begins
            stream = await call.stream(CONTENT_TYPE)
            await stream.json(msgspec.structs.replace(first, warnings=notices + first.warnings))
            async for page in pages:
                await stream.json(page)
            while self._search.follow:
                lines = await self._lines.get()
                await stream.json(LogPage(lines=lines, warnings=notices + self._warnings()))
        return stream.response

    async def _one_page(self) -> AsyncIterator[LogPage]:
        if self._awaited:
            await self._all_answered.wait()
        yield self._first_page

    async def _add_new_hosts(self, group: asyncio.TaskGroup, known: set[NodeID]) -> None:
        with self._memory.woken_by(Node) as changed:
            while True:
                changed.clear()
                for node in nodes_to_ask(self._memory, self._node):
                    if node.id not in known and node.is_connected:
                        known.add(node.id)
                        group.create_task(self._read(node), name="log search")
                await changed.wait()

    async def _read(self, node: Node) -> None:
        """Read one node's logs; with `follow`, reconnect after a failure."""
        while True:
            failure = ClusterError("its response was cut off")
            try:
                async with alongside(self._fail_when_down(node.id)):
                    await self._read_once(node.id)
            except ClusterError as error:
                failure = error
            is_first = node.id in self._awaited
            is_refused = isinstance(failure, InvalidArgument)
            missing = MissingAnswer(LINES, node.name, str(failure))
            if is_first and is_refused and node.id not in self._reached:
                raise failure
            if is_first:
                await self._add_first(node.id, LogPage(warnings=(str(missing),)))
            if not self._search.follow or self._memory.node(node.id) is None:
                return
            if node.id not in self._broken or is_refused:
                self._broken[node.id] = (
                    "" if is_first else str(missing._replace(what="New lines"))
                )
                await self._lines.put(())
            if is_refused:
                return
            await asyncio.sleep(_RETRY_SECONDS)

    async def _fail_when_down(self, node: NodeID) -> None:
        """A frozen node keeps its connection open, and would hold up all others."""
        with self._memory.woken_by(Node) as changed:
            while (known := self._memory.node(node)) and known.state is not NodeState.DOWN:
                await changed.wait()
                changed.clear()
        raise Unavailable("the node is down")

    async def _read_once(self, node: NodeID) -> None:
        search, reached = self._search, self._reached
        if node not in self._awaited or node in reached:
            search = msgspec.structs.replace(
                search,
                after=reached.get(node) or self._started_at,
                tail=None,
                skips_archive=search.skips_archive and not search.follow,
            )
        async with aclosing(self._hosts.answers(node, search, LogPage)) as pages:
            while (whole := await self._next_page(node, pages)) is not None:
                page, last = self._visible(whole), whole.lines[-1].time if whole.lines else ""
                if node in self._awaited:
                    await self._add_first(node, page)
                else:
                    self._skipped = page.warnings or self._skipped
                    if self._broken.pop(node, "") or page.lines or page.warnings:
                        await self._lines.put(page.lines)
                # Only now: a page that still waited for its turn is lost when the node fails.
                reached[node] = max(reached.get(node, ""), last, page.next)

    async def _next_page(self, node: NodeID, pages: AsyncIterator[LogPage]) -> LogPage | None:
        """Until a node has sent its earlier lines, those of all other nodes wait for it."""
        watch = [self._hosts.fail_when_frozen(node)] if node in self._awaited else []
        async with alongside(*watch):
            return await anext(pages, None)

    def _visible(self, page: LogPage) -> LogPage:
        """Drop the lines of another app's earlier service of a selected name.

        A line with an app is the caller's: its node has checked the task's owner.
        """
        if self._search.prefixes:
            return msgspec.structs.replace(
                page, lines=tuple(filter(self._is_of_removed_app, page.lines))
            )
        if not caller_apps():
            return page
        since = self._since
        lines = (
            line
            for line in page.lines
            if line.app in caller_apps()
            or line.time >= since.get(line.task.partition(".")[0], "~")
        )
        return msgspec.structs.replace(page, lines=tuple(lines))

    def _is_of_removed_app(self, line: LogEntry) -> bool:
        """A service that still exists belongs to another app, such as `shop_eu` for `shop`."""
        service = self._memory.service_named(line.task.partition(".")[0])
        return service is None and self._search.includes_task(line.task)

    async def _add_first(self, node: NodeID, page: LogPage) -> None:
        """Take a page of the lines that a node already had."""
        if self._search.whole:
            await self._history[node].put(page)
            if page.next:
                return
        else:
            self._first_page = merge_pages(self._search, self._first_page, page)
        self._awaited.remove(node)
        if not self._awaited:
            self._all_answered.set()

    def _warnings(self) -> tuple[str, ...]:
        """Return the current warnings; those of nodes that have reconnected are dropped."""
        return *self._first_page.warnings, *filter(None, self._broken.values()), *self._skipped

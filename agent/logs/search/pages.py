"""Merges the logs of a host's tasks into pages. Blocking.

Each log is read only as far as the page requires. An archived log is not opened until the
search reaches its time range.
"""

import heapq
import time
from collections.abc import Iterable, Iterator
from contextlib import closing
from operator import itemgetter
from pathlib import Path
from time import monotonic  # that of `shoal.common.clock` would make each search import asyncio

from msgspec.structs import replace

from agent.logs.archive_layout import ArchivedLog, archived_logs
from agent.logs.files import LOG, OpenLog
from agent.logs.lines import LineAssembler
from agent.logs.query import find_record
from agent.logs.search.line_filter import LineFilter, TaskFilter
from agent.logs.search.messages import ContainerLog, SearchRequest
from agent.logs.search.task_log import (
    Tail,
    blocks,
    exactly_begun_lines,
    lines_after,
    lines_before,
    time_before,
)
from shoal.model.logs.search import (
    MAX_LIMIT,
    MAX_PAGE_CHARACTERS,
    LogEntry,
    LogPage,
    LogSearch,
    PageWriter,
)

_FOLLOWED_BLOCKS = 64  # per log and round

_Step = tuple[str, LogEntry | None]
"""A time and a matching line; no line if the step only reports the search's progress."""


class HostLogs:
    """The logs that one request reads; close it after use."""

    def __init__(self, request: SearchRequest, rules: LineFilter) -> None:
        self._request = request
        self._search = request.search
        self._archive = Path(request.archive)
        self._rules = rules
        self._filters: dict[str, TaskFilter] = {}  # of the tasks in `_tails`
        self._tails: dict[str, Tail] = {}
        self._read_until: dict[str, str] = {}  # time of each exited container's last line

    def pages(self, seconds: float) -> Iterator[LogPage]:
        """Yield pages of the existing output; each is cut short after `seconds`."""
        steps = self._merged(*self._all_steps())
        writer, reached, deadline = PageWriter(self._search), "", monotonic() + seconds
        warnings = self._request.warnings
        for at, entry in steps:
            if not self._search.includes_time(at) or (entry and self._search.hides(entry)):
                continue
            if reached and at != reached and (writer.is_full or monotonic() > deadline):
                yield writer.page(reached, warnings)
                warnings = ()
                writer, deadline = PageWriter(self._search), monotonic() + seconds
            reached = at
            if entry is not None:
                writer.add(entry)
        yield writer.page(warnings=warnings)

    def update(self, container: ContainerLog) -> None:
        """Record for `new_pages` that a container has started or exited."""
        task = container.task
        if task not in self._tails and (log := self._open(container)) is not None:
            # Seek by time, because rotation changes the offsets of a reopened log.
            reached = self._read_until.get(task, "")
            offset = find_record(log, log.end, lambda at: at > reached)
            self._tails[task] = Tail(log, offset, LineAssembler())
            self._filters[task] = self._filter_at(task, container.app, log, offset)
        if task in self._tails:
            self._tails[task].ended = not container.running

    def new_pages(self) -> Iterator[LogPage]:
        """Yield the output of running containers since the last call."""
        entries: list[LogEntry] = []
        for task, tail in list(self._tails.items()):
            if skipped := tail.catch_up():
                warning = f"{task} writes too fast to follow: {skipped >> 20} MiB were skipped"
                yield LogPage(warnings=(warning,))
            entries += self._new_entries(task, tail)
        entries.sort(key=lambda entry: entry.time)
        yield from _pages_of(entries)

    def close(self) -> None:
        for tail in self._tails.values():
            tail.close()

    def _new_entries(self, task: str, tail: Tail) -> list[LogEntry]:
        entries: list[LogEntry] = []
        for _ in range(_FOLLOWED_BLOCKS):
            lines = tail.read()
            if lines is None and tail.ended:
                self._read_until[task] = time_before(tail.log, tail.offset)
                return entries + self._filters.pop(task).select(self._tails.pop(task).close())
            entries += self._filters[task].select(lines or ())
            if lines is None or len(entries) >= MAX_LIMIT:
                break
        return entries

    def _merged(self, *steps: Iterable[_Step]) -> Iterable[_Step]:
        return heapq.merge(*steps, key=itemgetter(0), reverse=not self._search.after)

    def _all_steps(self) -> Iterator[Iterable[_Step]]:
        for container in self._request.containers:
            yield self._container_steps(container)
        if self._search.skips_archive:
            return
        present = {container.task for container in self._request.containers}
        for log in archived_logs(self._archive):
            if log.task not in present and self._search.may_include_service(log.service):
                yield self._archived_steps(log)

    def _container_steps(self, container: ContainerLog) -> Iterator[_Step]:
        log, task = self._open(container), container.task
        if log is None:
            return
        size = log.end
        if container.running and self._search.follow:
            self._tails[task] = Tail(log, size, exactly_begun_lines(log, size))
            self._filters[task] = self._filter_at(task, container.app, log, size)
            yield from self._steps(task, container.app, log, size)
        else:
            self._read_until[task] = time_before(log, size)
            yield from self._whole_log_steps(task, container.app, log, size)

    def _archived_steps(self, archived: ArchivedLog) -> Iterator[_Step]:
        search, first, last = self._search, _time(archived.created_at), _time(archived.kept_at)
        if last <= search.after or (search.before and first >= search.before):
            return
        task = archived.task
        app = search.selecting_app(task, archived.owner(self._archive)) if search.owners else ""
        if not (app or search.includes_task(task)):
            return
        yield first if search.after else last, None
        if (log := _open(archived.path(self._archive))) is not None:
            yield from self._whole_log_steps(task, app, log, log.end)

    def _whole_log_steps(self, task: str, app: str, log: OpenLog, size: int) -> Iterator[_Step]:
        with closing(log):
            begun = exactly_begun_lines(log, size).unfinished_lines
            last = self._filter_at(task, app, log, size).select(begun) if begun else []
            unfinished = [[(entry.time, entry)] for entry in last]
            # The order breaks ties between lines with the same time.
            in_order = (self._steps(task, app, log, size), *unfinished)
            yield from self._merged(*(in_order if self._search.after else in_order[::-1]))

    def _steps(self, task: str, app: str, log: OpenLog, size: int) -> Iterator[_Step]:
        """With `tail`, first read backwards until there are enough matches."""
        search, count, reached = self._search, 0, ""
        if not search.after:
            yield from self._backward_steps(task, app, log, size, search)
            return
        if search.tail is not None:
            for at, entry in self._backward_steps(
                task, app, log, size, replace(search, after="")
            ):
                if at <= search.after or (count >= search.tail and at != reached):
                    search = replace(search, after=max(at, search.after))
                    break
                if entry is not None and not entry.part:
                    count, reached = count + 1, at
        yield from self._forward_steps(task, app, log, size, search)

    def _forward_steps(
        self, task: str, app: str, log: OpenLog, size: int, search: LogSearch
    ) -> Iterator[_Step]:
        selector = None
        for start, _, lines in blocks(log, size, search):
            selector = selector or self._filter_at(task, app, log, start)
            if lines:
                entries, reached = selector.select(lines), lines[-1].time
                lines.clear()  # hundreds of logs may wait here for their turn
                yield from ((entry.time, entry) for entry in entries)
                yield selector.held_since or reached, None

    def _backward_steps(
        self, task: str, app: str, log: OpenLog, size: int, search: LogSearch
    ) -> Iterator[_Step]:
        for start, end, lines in blocks(log, size, search):
            if lines:
                entries = self._filter_at(task, app, log, start).select_before(
                    lines, lines_after(log, end, size, search.lines_before)
                )
                reached = lines[0].time
                lines.clear()
                yield from ((entry.time, entry) for entry in reversed(entries))
                yield reached, None

    def _filter_at(self, task: str, app: str, log: OpenLog, offset: int) -> TaskFilter:
        """Return a filter for the lines from an offset on, which may be inside a trace."""
        selector = TaskFilter(self._rules, task, app)
        if self._rules.needs_neighbors:
            selector.skip(lines_before(log, offset, self._rules.is_enough))
        return selector

    def _open(self, container: ContainerLog) -> OpenLog | None:
        """Open a container's log, from the archive if it was just removed."""
        directory = Path(container.directory)
        if not (directory / LOG).exists():
            for log in archived_logs(self._archive):
                if log.task == container.task:
                    return _open(log.path(self._archive))
        return _open(directory)


def _open(directory: Path) -> OpenLog | None:
    try:
        return OpenLog(directory)
    except FileNotFoundError:
        return None


def _time(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S.000000000Z", time.gmtime(seconds))


def _pages_of(entries: list[LogEntry]) -> Iterator[LogPage]:
    """Split new lines into pages small enough not to stall a manager."""
    start = characters = 0
    for end, entry in enumerate(entries, 1):
        characters += len(entry.text) + len(entry.data)
        is_full = end - start >= MAX_LIMIT or characters >= MAX_PAGE_CHARACTERS
        if end == len(entries) or (is_full and entries[end].time != entry.time):
            yield LogPage(lines=tuple(entries[start:end]))
            start, characters = end, 0

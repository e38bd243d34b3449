"""`GET /shoal/v1/logs`: the lines of many tasks, ordered by time, a page at a time. Pure.

Times are UTC with nine decimals, so they compare as strings. A page never ends between lines
with the same timestamp, so a timestamp is enough to request the next page.
"""

from collections.abc import Mapping
from typing import Annotated, Literal, get_args

import msgspec

from shoal.model.apps.names import service_prefixes
from shoal.model.formats.json_names import docker_name
from shoal.model.logs.requests import RecordedRequest

CONTENT_TYPE = "application/x-ndjson"
DEFAULT_LIMIT, MAX_LIMIT = 200, 2000
MAX_PATTERN_LENGTH = 1000
MAX_PAGE_CHARACTERS = 256 << 10
MAX_CONTEXT = 1000
NO_SERVICE = frozenset({"."})
"""As `LogSearch.services`, it selects nothing: no service's name has a dot."""
_UNCUT_NAME = 40
"""The name of a canary or a one-off task starts with at least this much of its service's."""
ARCHIVE_SECONDS = 7 * 24 * 3600
"""How long a node keeps the log of a task after its container was removed."""

Level = Literal["", "trace", "debug", "info", "warn", "error", "fatal"]
LEVELS: tuple[Level, ...] = get_args(Level)
"""In order of increasing severity; lines without a level come first."""


Part = Literal["", "trace", "context"]
"""Why a line is in a result: it matches, continues a matching line, or is near one."""


class TaskOwner(msgspec.Struct, frozen=True, omit_defaults=True):
    """Whose task wrote a log, from the labels of its container; empty if unknown.

    Attributes:
        origin: for a canary or a one-off task, the name of the service that it copies.
        created_at: the Unix time at which the container was created.
    """

    app: str = ""
    origin: str = ""
    created_at: int = 0


class OwnerSelection(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by their `TaskOwner`, also those of services that come or go.

    Attributes:
        apps: all tasks of these apps.
        services: the tasks of these services, which their names alone must not select.
        readable_since: for a reader who is limited to apps, the Unix time at which each of
            them was created. Earlier tasks belong to an earlier app of that name.
    """

    apps: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()
    readable_since: Mapping[str, int] | None = None


class LogSearch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The log query that a manager sends to each node.

    Attributes:
        services: by name; none means all.
        prefixes: only services whose names start with one.
        task: an id; empty means all.
        also_as_text: lines also match if they contain `pattern` itself.
        level: the minimum severity.
        after: return the oldest lines after this time; if empty, return the newest lines.
        before: all lines are before this time.
        ended: exclude running tasks.
        whole: send all pages after `after`, each line with its exact bytes.
        tail: earlier lines than this many of each task may be left out.
        skips_archive: leave out the tasks whose containers were removed.
        owners: also select these tasks, and the canaries and one-off tasks of `services`.
        since: for some services, the time before which their lines must not be searched.
        keeps_traces: `level` also selects the lines that continue a line of that level.
        lines_before: how many lines of its task to add before each matching line.
        lines_after: how many to add after it.
    """

    services: frozenset[str] = frozenset()
    prefixes: tuple[str, ...] = ()
    task: str = ""
    pattern: Annotated[str, msgspec.Meta(max_length=MAX_PATTERN_LENGTH)] = ""
    ignore_case: bool = False
    also_as_text: bool = False
    level: Level = ""
    after: str = ""
    before: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=MAX_LIMIT)] = DEFAULT_LIMIT
    follow: bool = False
    ended: bool = False
    whole: bool = False
    tail: Annotated[int, msgspec.Meta(ge=0)] | None = None
    skips_archive: bool = False
    owners: OwnerSelection | None = None
    since: Mapping[str, str] = {}
    keeps_traces: bool = False
    lines_before: Annotated[int, msgspec.Meta(ge=0, le=MAX_CONTEXT)] = 0
    lines_after: Annotated[int, msgspec.Meta(ge=0, le=MAX_CONTEXT)] = 0

    @property
    def has_context(self) -> bool:
        return bool(self.lines_before or self.lines_after)

    def may_include_service(self, service: str) -> bool:
        """Whether a service's name allows that its tasks are selected."""
        if not self.services or service in self.services:
            return True
        if self.owners is None:
            return False
        of_apps = (prefix for app in self.owners.apps for prefix in service_prefixes(app))
        names = self.services | self.owners.services
        return service.startswith((*of_apps, *(name[:_UNCUT_NAME] for name in names)))

    def selecting_app(self, name: str, owner: TaskOwner) -> str:
        """Return a task's app if `owners` selects the task, and otherwise an empty string."""
        service, task = name.partition(".")[0], name.rpartition(".")[2]
        origin, prefixes = owner.origin or service, service_prefixes(owner.app)
        if self.owners is None or self.task not in ("", task):
            return ""
        # Anyone can label a container, but only with its name can it pose as another app's.
        if not (service.startswith(prefixes) and origin.startswith(prefixes)):
            return ""
        since = self.owners.readable_since
        if since is not None and (
            owner.app not in since or owner.created_at < since[owner.app]
        ):
            return ""
        is_named = not (self.services | self.owners.services).isdisjoint((service, origin))
        return owner.app if is_named or owner.app in self.owners.apps else ""

    def includes_task(self, name: str) -> bool:
        service, task = name.partition(".")[0], name.rpartition(".")[2]
        if self.prefixes and not service.startswith(self.prefixes):
            return False
        return (not self.services or service in self.services) and self.task in ("", task)

    def hides(self, line: LogEntry) -> bool:
        return line.time < self.since.get(line.task.partition(".")[0], "")

    def includes_time(self, time: str) -> bool:
        return time > self.after and (not self.before or time < self.before)


class LogEntry(
    msgspec.Struct, frozen=True, kw_only=True, gc=False, rename=docker_name, omit_defaults=True
):
    """One line, without its line break; `task` and `host` are names.

    Attributes:
        data: with `whole`, its bytes, unless those are `text` and a line break.
        offset: with `whole`, how many bytes of a very long line were in earlier entries.
        app: its task's app, if the search has selected the task by its owner.
        follows_gap: with context, the task's previous line is not in the result.
        request: in a search of recorded requests, the fields of `text`.
    """

    time: str
    task: str
    host: str
    stream: str
    level: Level
    text: str
    data: bytes = b""
    offset: int = 0
    app: str = ""
    part: Part = ""
    follows_gap: bool = False
    request: RecordedRequest | None = None


class LogPage(msgspec.Struct, frozen=True, kw_only=True, rename=docker_name):
    """A page of log search results. With `follow`, further pages carry new lines.

    Attributes:
        lines: oldest first.
        next: the timestamp at which the search stopped; empty if it read all lines.
        warnings: what is missing, and why.
    """

    lines: tuple[LogEntry, ...] = ()
    next: str = ""
    warnings: tuple[str, ...] = ()


class PageWriter:
    """Fills a page with lines that arrive in search order."""

    def __init__(self, search: LogSearch) -> None:
        self._search = search
        self._lines: list[LogEntry] = []
        self._characters = 0

    @property
    def is_full(self) -> bool:
        return len(self._lines) >= self._search.limit or self._characters >= MAX_PAGE_CHARACTERS

    def add(self, line: LogEntry) -> None:
        self._lines.append(line)
        self._characters += len(line.text) + len(line.data)

    def page(self, stopped_at: str = "", warnings: tuple[str, ...] = ()) -> LogPage:
        lines = self._lines if self._search.after else reversed(self._lines)
        return LogPage(lines=tuple(lines), next=stopped_at, warnings=warnings)


def merge_pages(search: LogSearch, one: LogPage, other: LogPage) -> LogPage:
    """Merge two nodes' log pages, limited to the time range that both cover."""
    nearer = min if search.after else max
    stop = nearer(filter(None, (one.next, other.next)), default="")
    lines = sorted(one.lines + other.lines, key=lambda line: line.time)
    writer, reached = PageWriter(search), ""
    for line in lines if search.after else reversed(lines):
        if stop and nearer(line.time, stop) != line.time:
            break
        if writer.is_full and line.time != reached:
            stop = reached
            break
        writer.add(line)
        reached = line.time
    return writer.page(stop, one.warnings + other.warnings)

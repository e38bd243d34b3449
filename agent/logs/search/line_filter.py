"""Selects log lines by pattern and level, with their traces and their context. Pure."""

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property

import msgspec

from agent.logs.lines import LogLine
from agent.logs.search.levels import TERMINAL_CODE, LevelScreen, level_of
from agent.logs.search.traces import Trace, begin_trace, continue_trace, may_continue
from shoal.model.logs.search import LEVELS, Level, LogEntry, LogSearch, Part

MAX_TEXT_LENGTH = 16_000

_SPECIAL = re.compile(r"[\\^$*+?()\[{|]")


class _Chosen(msgspec.Struct, frozen=True, gc=False):
    line: LogLine
    text: str
    level: Level
    part: Part = ""
    follows_gap: bool = False


class LineFilter:
    """What one search selects. Raises what `re.compile` raises.

    Each selection runs inside `limit`, which may bound its time.
    """

    def __init__(
        self,
        search: LogSearch,
        host: str,
        limit: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        self.search = search
        self.host = host
        self.limit = limit
        self.matches = _matcher(search)
        self.levels = LEVELS[LEVELS.index(search.level) :]

    @cached_property
    def screen(self) -> LevelScreen:
        return LevelScreen(self.search.level)

    @property
    def needs_neighbors(self) -> bool:
        """Whether other lines of a task decide if one is selected."""
        return bool(self.search.level) or self.search.has_context

    def is_enough(self, earlier: Sequence[LogLine]) -> bool:
        """Whether these lines are all that the selection of the following ones depends on."""
        search = self.search
        decided = len(earlier) - search.lines_before - search.lines_after
        if decided <= 0 or not search.level:
            return decided > 0
        inside_trace = {line.stream for line in earlier}
        for line in earlier[:decided]:
            if line.stream in inside_trace and not may_continue(_text(line)):
                inside_trace.remove(line.stream)
        return not inside_trace


class TaskFilter:
    """Selects among the lines of one task, which it must get oldest first."""

    def __init__(self, rules: LineFilter, task: str, app: str = "") -> None:
        self._rules = rules
        self._task = task
        self._app = app
        self._traces: dict[str, Trace] = {}  # by stream
        self._held = deque[LogLine](maxlen=rules.search.lines_before)
        self._unselected = rules.search.lines_before + 1  # lines since the last selected one
        self._context_due = 0

    @property
    def held_since(self) -> str:
        """The time of the oldest line that a later match may still select; "" if none."""
        return self._held[0].time if self._held else ""

    def skip(self, lines: Sequence[LogLine]) -> None:
        """Take note of the lines before those that are wanted."""
        self._choose(lines)

    def select(self, lines: Sequence[LogLine]) -> list[LogEntry]:
        """Return what the task's next lines add to the result."""
        return self._entries(self._choose(lines))

    def select_before(
        self, lines: Sequence[LogLine], later: Sequence[LogLine]
    ) -> list[LogEntry]:
        """Return the selected ones of `lines` alone, given the lines that follow them."""
        own = set(map(id, lines))
        chosen = self._choose([*lines, *later])
        return self._entries(entry for entry in chosen if id(entry.line) in own)

    def _choose(self, lines: Sequence[LogLine]) -> list[_Chosen]:
        search = self._rules.search
        with self._rules.limit():
            found = self._of_level(lines) if search.level else self._of_pattern(lines)
            if search.has_context:
                return list(self._with_context(lines, found))
            return [chosen for _, chosen in found]

    def _of_pattern(self, lines: Sequence[LogLine]) -> Iterator[tuple[int, _Chosen]]:
        matches = self._rules.matches
        for index, line in enumerate(lines):
            if matches(text := _text(line)):
                yield index, _Chosen(line, text, level_of(text))

    def _of_level(self, lines: Sequence[LogLine]) -> Iterator[tuple[int, _Chosen]]:
        rules, traces = self._rules, self._traces
        candidates = rules.screen.candidates([line.data for line in lines])
        for index, line in enumerate(lines):
            if index not in candidates and line.stream not in traces:
                continue
            text, trace = _text(line), traces.get(line.stream)
            part: Part = ""
            if trace and (line.offset or continue_trace(trace, text, line.timestamp)):
                part = "" if rules.search.pattern else "trace"
            elif index in candidates and (level := level_of(text)) in rules.levels:
                trace = begin_trace(text, line.timestamp, level)
                if rules.search.keeps_traces:
                    traces[line.stream] = trace
            else:
                traces.pop(line.stream, None)
                continue
            if rules.matches(text):
                yield index, _Chosen(line, text, trace.level, part)

    def _with_context(
        self, lines: Sequence[LogLine], found: Iterable[tuple[int, _Chosen]]
    ) -> Iterator[_Chosen]:
        start = 0
        for index, chosen in found:
            yield from self._pass_over(lines[start:index])
            first, *rest = *map(_context, self._held), chosen
            yield msgspec.structs.replace(first, follows_gap=self._unselected > len(self._held))
            yield from rest
            self._held.clear()
            self._unselected, self._context_due = 0, self._rules.search.lines_after
            start = index + 1
        yield from self._pass_over(lines[start:])

    def _pass_over(self, lines: Sequence[LogLine]) -> Iterator[_Chosen]:
        """Yield the context of the last match from lines that do not match; hold the others."""
        due = min(self._context_due, len(lines))
        yield from map(_context, lines[:due])
        self._context_due -= due
        self._unselected += len(lines) - due
        self._held.extend(lines[due:])

    def _entries(self, chosen: Iterable[_Chosen]) -> list[LogEntry]:
        search, entries = self._rules.search, []
        for choice in chosen:
            line, text = choice.line, choice.text
            if (surplus := len(text) - MAX_TEXT_LENGTH) > 0:
                text = f"{text[:MAX_TEXT_LENGTH]}… ({surplus} more characters)"
            if search.includes_time(time := line.time):
                has_data = search.whole and line.data != f"{text}\n".encode()
                entries.append(
                    LogEntry(
                        time=time,
                        task=self._task,
                        host=self._rules.host,
                        stream=line.stream,
                        level=choice.level,
                        text=text,
                        data=line.data if has_data else b"",
                        offset=line.offset if search.whole else 0,
                        app=self._app,
                        part=choice.part,
                        follows_gap=choice.follows_gap,
                    )
                )
        return entries


def _text(line: LogLine) -> str:
    # The codec utf-8-sig would do this too, but it is written in Python and slow.
    text = line.data.decode(errors="replace").removeprefix("\ufeff").rstrip("\r\n")
    return TERMINAL_CODE.sub("", text) if "\x1b" in text else text


def _context(line: LogLine) -> _Chosen:
    text = _text(line)
    return _Chosen(line, text, level_of(text), "context")


def _matcher(search: LogSearch) -> Callable[[str], object]:
    flags = re.IGNORECASE * search.ignore_case
    as_pattern = re.compile(search.pattern, flags).search
    if not search.also_as_text or not _SPECIAL.search(search.pattern):
        return as_pattern
    as_text = re.compile(re.escape(search.pattern), flags).search
    return lambda line: as_text(line) or as_pattern(line)

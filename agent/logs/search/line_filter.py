"""Turns log lines into text with a level, and selects them by pattern and level. Pure."""

import re
from collections.abc import Callable, Iterable

from agent.logs.lines import LogLine
from agent.logs.search.levels import level_of
from shoal.model.logs.search import LEVELS, LogEntry, LogSearch

MAX_TEXT_LENGTH = 16_000

_SPECIAL = re.compile(r"[\\^$*+?()\[{|]")
_TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]{0,64}[A-Za-z]")


class LineFilter:
    """Selects the lines of one search. Raises what `re.compile` raises."""

    def __init__(self, search: LogSearch, host: str) -> None:
        self._matches = _matcher(search)
        self._levels = LEVELS[LEVELS.index(search.level) :]
        self._includes_time = search.includes_time
        self._host = host
        self._is_whole = search.whole

    def select(self, task: str, lines: Iterable[LogLine]) -> list[LogEntry]:
        entries = []
        for line in lines:
            text = line.data.decode(errors="replace").rstrip("\r\n").removeprefix("\ufeff")
            if "\x1b" in text:
                text = _TERMINAL_CODE.sub("", text)
            if not self._matches(text) or (level := level_of(text)) not in self._levels:
                continue
            if (surplus := len(text) - MAX_TEXT_LENGTH) > 0:
                text = f"{text[:MAX_TEXT_LENGTH]}… ({surplus} more characters)"
            if self._includes_time(time := line.time):
                has_data = self._is_whole and line.data != f"{text}\n".encode()
                entries.append(
                    LogEntry(
                        time=time,
                        task=task,
                        host=self._host,
                        stream=line.stream,
                        level=level,
                        text=text,
                        data=line.data if has_data else b"",
                        offset=line.offset if self._is_whole else 0,
                    )
                )
        return entries


def _matcher(search: LogSearch) -> Callable[[str], object]:
    flags = re.IGNORECASE * search.ignore_case
    as_pattern = re.compile(search.pattern, flags).search
    if not search.also_as_text or not _SPECIAL.search(search.pattern):
        return as_pattern
    as_text = re.compile(re.escape(search.pattern), flags).search
    return lambda line: as_text(line) or as_pattern(line)

"""Turns log lines into text with a level, and selects them by pattern and level. Pure."""

import re
from collections.abc import Iterable

import msgspec

from agent.logs.lines import LogLine
from shoal.model.log_search import LEVELS, Level, LogEntry, LogSearch

MAX_TEXT_LENGTH = 16_000

_TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]{0,64}[A-Za-z]")
_LOGFMT_LEVEL = re.compile(r'(?:^|\s)(?:level|lvl)="?([A-Za-z]+)')
_KEYS = (
    *("level_name", "levelname", "level", "severity", "severity_text"),
    *("lvl", "loglevel", "log_level", "log.level", "@level", "@l"),
)
_SPELLINGS: dict[Level, str] = {
    "trace": "trace trc verbose finest finer",
    "debug": "debug dbg dbug fine",
    "info": "info inf information informational notice",
    "warn": "warn wrn warning",
    "error": "error err eror severe",
    "fatal": "fatal ftl crit critical alert emerg emergency panic dpanic",
}
_LEVEL_OF = {word: level for level, words in _SPELLINGS.items() for word in words.split()}
_LEVEL_OF |= {str(10 * rank): level for rank, level in enumerate(LEVELS)}  # pino and bunyan


class LineFilter:
    """Selects the lines of one search. Raises what `re.compile` raises."""

    def __init__(self, search: LogSearch, host: str) -> None:
        self._matches = re.compile(search.pattern, re.IGNORECASE * search.ignore_case).search
        self._levels = LEVELS[LEVELS.index(search.level) :]
        self._includes_time = search.includes_time
        self._host = host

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
                entries.append(
                    LogEntry(
                        time=time,
                        task=task,
                        host=self._host,
                        stream=line.stream,
                        level=level,
                        text=text,
                    )
                )
        return entries


def level_of(text: str) -> Level:
    """Return the level of a line in JSON or logfmt; "" if it names none."""
    if not text.lstrip().startswith("{"):
        found = _LOGFMT_LEVEL.search(text) if "l=" in text else None
        return _LEVEL_OF.get(found[1].lower(), "") if found else ""
    try:
        fields = {key.lower(): value for key, value in msgspec.json.decode(text).items()}
    except (msgspec.DecodeError, RecursionError):
        return ""
    if isinstance(nested := fields.get("log"), dict):
        fields.setdefault("log.level", nested.get("level"))
    for key in _KEYS:
        value = fields.get(key)
        if isinstance(value, str | int) and (level := _LEVEL_OF.get(str(value).lower())):
            return level
    return ""

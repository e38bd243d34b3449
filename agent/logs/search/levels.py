"""Finds the level of a log line in JSON, logfmt or plain text. Pure."""

import re
from codecs import BOM_UTF8
from collections.abc import Collection, Iterator, Sequence
from string import ascii_uppercase

import msgspec

from shoal.model.logs.search import LEVELS, Level

_KEYS = (
    *("level_name", "levelname", "level", "severity", "severity_text"),
    *("lvl", "loglevel", "log_level", "log.level", "@level", "@l"),
)
_SPELLINGS: dict[Level, str] = {
    "trace": "trace trc trce verbose finest finer",
    "debug": "debug dbg dbug fine",
    "info": "info inf information informational notice note",
    "warn": "warn wrn warning",
    "error": "error err erro eror severe fail",
    "fatal": "fatal ftl fata crit critical alert emerg emergency panic dpanic",
}
_LEVEL_OF = {word: level for level, words in _SPELLINGS.items() for word in words.split()}
_WORDS = "|".join(_LEVEL_OF)
_LEVEL_OF |= {str(10 * rank): level for rank, level in enumerate(LEVELS)}  # pino and bunyan
_GLOG: dict[str, Level] = {"I": "info", "W": "warn", "E": "error", "F": "fatal"}

_LOGFMT_START = re.compile(r"\s*[\w.]+=")
_LOGFMT_LEVEL = re.compile(r'(?:^|\s)(?:level|lvl)="?([A-Za-z]+)')
_HEAD_CHARACTERS = 120
"""How much of a plain text line is searched for its level, which precedes the message."""
EXCEPTION = (
    r"Traceback \(most recent|  \+ Exception Group Traceback|Exception in thread "
    r"|Unhandled [Ee]xception|[\w.$]+(?:::\w+)*(?:Error|Exception)(?::|$| \[\w+\]:| \(.*\):)"
    r"|goroutine \d+ \[|[\d/:. ]*http: panic serving "
    r"|\S+:\d+:in [`'][^']*': "  # Ruby
    r"|(?:node:[\w/]+|(?:file:)?/\S+\.[cm]?[jt]s):\d+$"  # Node.js, before the failed statement
)
"""The start of a line that reports an exception without stating a level."""
_EXCEPTION_START = (
    rb"Traceback|  \+ Exception|Unhandled |goroutine |node:\S|(?:file:)?/[^ \n]*s:\d"
    rb'|[^ "\n]*(?:Error|Exception|:in )|[\d/:. ]*+http: panic'
)
"""A cheaper pattern, with which each match of `EXCEPTION` begins."""
_LINE_START = re.compile(
    r"(?P<glog>[IWEF])\d{4} \d\d:"
    rf"|(?P<exception>{EXCEPTION})"
    rf"|(?:[^A-Za-z]|[TZ]|UTC|PHP)*(?P<word>(?i:{_WORDS}))(?: error)?(?::|\t)"
)
_TAG = re.compile(
    r"(?=[\[<A-Z])"  # fails fast at most characters
    rf"(?:[\[<](?:\w*:)? ?((?i:{_WORDS})) *[\]>]"
    rf"|(?<![^\s.:|\[(])({_WORDS.upper()})(?![^\s:|/!,\[\])]))"
)


TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]{0,64}[A-Za-z]")
_TERMINAL_BYTES = re.compile(TERMINAL_CODE.pattern.encode())
_QUIET_START = (
    rb"(?:[\d :,.+/TZ\[\]-]{0,60}[ \[])?"
    rb"(?:\[(?!(?:%s)\])[a-z\d_-]{1,40}\] )?(?:INFO|DEBUG)[ \]]"  # after a thread's name
    rb'|\{(?:"@?t\w*": ?[^,]*, ?)?"level": ?(?:"(?:info|INFO|debug|DEBUG)"|%s),'
    rb"|(?:t\w*=\S* )?level=(?:info|INFO|debug|DEBUG) "
)
"""The usual starts of a line below `warn`. Words such as `errors=0` after it do not count."""
_BEFORE_TEXT = rb"\n[^a-su-y\n]*+(?:(?:utc|php)[^a-su-y\n]*+){0,4}"
"""What may precede a level at the start of a line in lower case; `t` and `z` are a time's."""
_AFTER_KEY = rb'(?:(?<=(?:el|me|ty|xt|vl|@l)":)|(?<=\s:))'
"""The position after the colon of one of `_KEYS`."""
_SAMPLED_LINES = 4
_NO_CAPITALS = bytes(set(range(256)) - set(ascii_uppercase.encode()))


class LevelScreen:
    """Rules out most lines below a level by searching a whole block for the level's words.

    That costs a fraction of `level_of` for each line. A word counts only in a place where it
    can state a level, because many other lines have it too.
    """

    def __init__(self, minimum: Level) -> None:
        rank = LEVELS.index(minimum)
        self._is_useful = rank > LEVELS.index("info")
        wanted = LEVELS[rank:]
        words = {
            word.encode() for level in wanted for word in _SPELLINGS.get(level, "").split()
        }
        stems = b"|".join(word for word in words if not word.startswith(tuple(words - {word})))
        # 30 is pino's info, but Python's warning.
        numbers = b"[123]0" if rank > LEVELS.index("warn") else b"[12]0"
        self._is_quiet = re.compile(_QUIET_START % (_WORDS.encode(), numbers)).match
        letters = "".join(letter for letter, level in _GLOG.items() if level in wanted).encode()
        self._start = re.compile(rb"\n(?:[%s]\d{4} |%s)" % (letters, _EXCEPTION_START))
        self._capitals = {
            word: re.compile(word + rb'(?![\w="])') for word in map(bytes.upper, words)
        }
        in_brackets = rb"(?:[\w\x80-\xff]*+:)? ?(?:%s)[a-z]* *[\]>]" % stems
        in_lower_case = {
            b"\n": rb"%s(?:%s)" % (_BEFORE_TEXT, stems),
            b"[": rb"\[" + in_brackets,
            b"<": b"<" + in_brackets,
            b"=": rb'=(?<=l=)"?(?:%s)' % stems,
            b"{": rb':%s\s*"?(?:[%d-6]0|%s)' % (_AFTER_KEY, rank, stems),
        }
        self._in_lower_case = {key: re.compile(text) for key, text in in_lower_case.items()}
        """Each pattern under a character without which a block cannot match it."""

    def candidates(self, lines: Sequence[bytes]) -> Collection[int]:
        """Return the indexes of the lines that may have the level, or a more severe one."""
        if not self._is_useful:
            return range(len(lines))
        is_quiet = self._is_quiet
        if not any(map(is_quiet, lines[:_SAMPLED_LINES])):
            return self._with_words(lines)
        others = [index for index, line in enumerate(lines) if not is_quiet(line)]
        return {others[found] for found in self._with_words([lines[index] for index in others])}

    def _with_words(self, lines: Sequence[bytes]) -> Collection[int]:
        block = b"\n" + b"".join(lines)
        if block.count(b"\n") != len(lines) + 1:  # a line without its end
            return range(len(lines))
        block = block.replace(b"\n" + BOM_UTF8, b"\n")
        block = _TERMINAL_BYTES.sub(b"", block) if b"\x1b" in block else block
        indexes, index, counted = set(), -1, 0
        for at in sorted(match.start() + 1 for match in self._matches(block)):
            index += block.count(b"\n", counted, at)
            indexes.add(index)
            counted = at
        return indexes

    def _matches(self, block: bytes) -> Iterator[re.Match[bytes]]:
        """Yield matches that begin in a candidate, or with the line break before it."""
        yield from self._start.finditer(block)
        capitals, lower = block.translate(None, _NO_CAPITALS), block.lower()
        for word, pattern in self._capitals.items():
            if word in capitals:
                yield from pattern.finditer(block)
        for character, pattern in self._in_lower_case.items():
            if character in block:
                yield from pattern.finditer(lower)


def level_of(text: str) -> Level:
    """Return the log level of a line; "" if it has none.

    The first match wins, so `INFO retry after ERROR` is not an error. Neither is a sentence
    that merely contains the word "error".
    """
    if text.lstrip().startswith("{"):
        return _json_level(text)
    logfmt = _LOGFMT_LEVEL.search(text) if "l=" in text else None
    stated = _LEVEL_OF.get(logfmt[1].lower(), "") if logfmt else ""
    if stated and _LOGFMT_START.match(text):
        return stated
    head = text[: logfmt.start()] if logfmt else text
    return _plain_level(head[:_HEAD_CHARACTERS]) or stated


def _plain_level(head: str) -> Level:
    if start := _LINE_START.match(head):
        if start["exception"]:
            return "error"
        return (
            _GLOG[start["glog"]] if start["glog"] else _LEVEL_OF.get(start["word"].lower(), "")
        )
    tag = _TAG.search(head)
    return _LEVEL_OF.get((tag[1] or tag[2]).lower(), "") if tag else ""


def _json_level(text: str) -> Level:
    try:
        fields = {key.lower(): value for key, value in msgspec.json.decode(text).items()}
    except msgspec.DecodeError, RecursionError:
        return ""
    if isinstance(nested := fields.get("log"), dict):
        fields.setdefault("log.level", nested.get("level"))
    for key in _KEYS:
        value = fields.get(key)
        if isinstance(value, str | int) and (level := _LEVEL_OF.get(str(value).lower())):
            return level
    return ""

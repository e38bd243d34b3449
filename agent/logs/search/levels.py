"""Finds the level of a log line in JSON, logfmt or plain text. Pure."""

import re
from collections.abc import Collection, Iterator, Sequence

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
_EXCEPTION_WORDS = (
    *(b"exception", b"traceback", b"goroutine ", b"panic serving", b":in "),
    *(b"node:", b"js:", b".ts:", b".mts:", b".cts:"),
)
"""Each match of `EXCEPTION` has one of these in lower case, or has `err`."""
_LINE_START = re.compile(
    r"(?P<glog>[IWEF])\d{4} \d\d:"
    rf"|(?P<exception>{EXCEPTION})"
    rf"|(?:[^A-Za-z]|[TZ]|UTC|PHP)*(?P<word>(?i:{_WORDS}))(?: error)?(?::|\t)"
)
_TAG = re.compile(
    rf"[\[<](?:\w*:)? ?((?i:{_WORDS})) *[\]>]"
    rf"|(?<![^\s.:|\[(])({_WORDS.upper()})(?![^\s:|/!,\[\])])"
)


TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]{0,64}[A-Za-z]")
_TERMINAL_BYTES = re.compile(TERMINAL_CODE.pattern.encode())
_QUIET_START = (
    rb"(?:[\d :,.+/TZ\[\]-]{0,60}[ \[])?(?:INFO|DEBUG)[ \]]"
    rb'|\{(?:"@?t\w*": ?[^,]*, ?)?"level": ?(?:"(?:info|INFO|debug|DEBUG)"|%s),'
    rb"|(?:t\w*=\S* )?level=(?:info|INFO|debug|DEBUG) "
)
"""The usual starts of a line below `warn`. Words such as `errors=0` after it do not count."""
_AS_LEVEL = (
    rb'STEM(?:(?<==STEM)|(?<=="STEM)|(?:or)?[\r\n]'
    rb'|[a-z]*(?:[:\t]|"(?!:)| *[\]>]| error:| [\[(]))'
)
"""Where a word that is not in capitals can state a level, unlike one in a sentence."""
_SAMPLED_LINES = 4


class LevelScreen:
    """Rules out most lines below a level by searching a whole block for the level's words.

    That costs a fraction of `level_of` for each line.
    """

    def __init__(self, minimum: Level) -> None:
        rank = LEVELS.index(minimum)
        wanted = LEVELS[rank:]
        self._is_useful = rank > LEVELS.index("info")
        words = {word for level in wanted for word in _SPELLINGS.get(level, "").split()}
        words.add("err")  # of `KeyError`, and of `fatal error`
        stems = (word for word in words if not word.startswith(tuple(words - {word})))
        self._stems = {
            stem: re.compile(_AS_LEVEL.replace(b"STEM", stem))
            for stem in map(str.encode, stems)
        }
        letters = "".join(letter for letter, level in _GLOG.items() if level in wanted)
        # 30 is pino's info, but Python's warning.
        numbers = b"[123]0" if rank > LEVELS.index("warn") else b"[12]0"
        self._is_quiet = re.compile(_QUIET_START % numbers).match
        self._patterns = (
            re.compile(rb"\n(?:\xef\xbb\xbf)?[%s]\d{4} " % letters.lower().encode()),
            re.compile(rb':\s*"?[%d-6]0"?\s*[,}]' % rank),
        )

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
        block = _TERMINAL_BYTES.sub(b"", block) if b"\x1b" in block else block
        lower, patterns, hits = block.lower(), list(self._patterns), list[int]()
        for word in _EXCEPTION_WORDS:
            hits += _first_in_each_line(word, lower)
        for stem, pattern in self._stems.items():
            if stem in lower:
                patterns.append(pattern)
                hits += _first_in_each_line(stem.upper(), block)
        hits += (found.start() + 1 for pattern in patterns for found in pattern.finditer(lower))
        indexes, index, counted = set(), -1, 0
        for at in sorted(hits):
            index += block.count(b"\n", counted, at)
            indexes.add(index)
            counted = at
        return indexes


def _first_in_each_line(word: bytes, block: bytes) -> Iterator[int]:
    at = block.find(word)
    while at >= 0:
        yield at
        at = block.find(word, block.index(b"\n", at))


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
    except (msgspec.DecodeError, RecursionError):
        return ""
    if isinstance(nested := fields.get("log"), dict):
        fields.setdefault("log.level", nested.get("level"))
    for key in _KEYS:
        value = fields.get(key)
        if isinstance(value, str | int) and (level := _LEVEL_OF.get(str(value).lower())):
            return level
    return ""

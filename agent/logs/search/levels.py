"""Finds the level of a log line in JSON, logfmt or plain text. Pure."""

import re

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
_LINE_START = re.compile(
    r"(?P<glog>[IWEF])\d{4} \d\d:"
    r"|(?P<exception>Traceback \(most recent|Exception in thread |Unhandled exception"
    r"|[\w.$]+(?:Error|Exception)(?::|$))"
    rf"|(?:[^A-Za-z]|[TZ]|UTC|PHP)*(?P<word>(?i:{_WORDS}))(?: error)?(?::|\t)"
)
_TAG = re.compile(
    rf"[\[<](?:\w*:)? ?((?i:{_WORDS})) *[\]>]"
    rf"|(?<![^\s.:|\[(])({_WORDS.upper()})(?![^\s:|/!,\[\])])"
)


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

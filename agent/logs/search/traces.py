"""Gives the lines of a stack trace the level of the line that began it. Pure."""

import re

import msgspec

from agent.logs.search.levels import EXCEPTION, level_of
from shoal.model.logs.search import LEVELS, Level

_EXCEPTION = re.compile(EXCEPTION + r"|Error:|Caused by: ")
_INDENTS = ("  ", "\t")
_UNINDENTED = re.compile(
    r"\s*$|During handling of the above|The above exception was"  # Python
    r"|Caused by: "  # Java
    r"|[\]}]+$|Node\.js v\d"
    r"|goroutine \d+ |created by |\[signal |runtime stack:"  # Go
    r"|exit status \d+$|\.\.\..* elided"
    r"|panic\(|[\w./-]+\.[\w.*()\[\]]+\(.*\)$|[\w./-]+\.[\w.*()\[\]]+$"  # Go's functions
    r"|(?:\S+ \([\w.]+\) )?\S+:\d+:in [`'][^']*'$"  # Ruby
    r"|--- End of "  # .NET
    r"|(?:PHP )?Stack trace:|#\d+ |PHP +\d+\. |Next [\w\\]+: "  # PHP
    r'|\[stacktrace\]|\[previous exception\]|"} ?$'  # PHP's Monolog
)
"""The lines of traces that start in the first column."""


class Trace(msgspec.Struct):
    """The latest message of one stream, while further lines may continue it.

    Attributes:
        timestamp: that of the line with an exception's message, until its first frame.
        awaits_exception: the previous line may introduce an exception.
        is_traceback: it is Python's, and the line that names the exception is still to come.
    """

    level: Level
    timestamp: bytes = b""
    awaits_exception: bool = True
    is_traceback: bool = False


def may_continue(text: str) -> bool:
    """Whether a line looks like a part of a trace, so that earlier lines decide its level."""
    return text.startswith((" ", "\t")) or bool(
        _UNINDENTED.match(text) or _EXCEPTION.match(text)
    )


def begin_trace(text: str, timestamp: bytes, level: Level) -> Trace:
    trace = Trace(level)
    if _EXCEPTION.match(text):
        _note_exception(trace, text, timestamp)
    return trace


def continue_trace(trace: Trace, text: str, timestamp: bytes) -> bool:
    """Add a stream's next line to its trace. Return False if the line is no part of it."""
    if text.startswith(_INDENTS) or (text.startswith(" ") and not level_of(text)):
        trace.timestamp, trace.awaits_exception = b"", False
        return True
    is_exception = bool(_EXCEPTION.match(text))
    if (
        trace.is_traceback
        and not text.startswith("Traceback")
        and (is_exception or not level_of(text))
    ):
        trace.is_traceback = False
        return True
    if _UNINDENTED.match(text):
        trace.timestamp = timestamp if is_exception else b""
        trace.awaits_exception = not text.strip()
        return True
    if is_exception and trace.awaits_exception:
        trace.level = max(trace.level, "error", key=LEVELS.index)
        _note_exception(trace, text, timestamp)
        return True
    # The lines of an exception's message are written at once, and so have one timestamp.
    return timestamp == trace.timestamp and not level_of(text)


def _note_exception(trace: Trace, text: str, timestamp: bytes) -> None:
    trace.is_traceback = text.startswith("Traceback")
    # Python names the thread in a line of its own, before the traceback.
    trace.awaits_exception = text.startswith("Exception in thread") and text.endswith(":")
    trace.timestamp = b"" if trace.is_traceback else timestamp

"""Masks secrets in Engine API responses, for the read-only socket and viewers. Pure.

It masks environment variable values, command arguments and driver options (a volume's may
contain a password, a log driver's a token). Names of variables and options are kept, as are
labels, which reverse proxies need. Rules apply to a JSON key wherever it occurs, so they also
work for responses of other versions.
"""

import codecs
import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from shoal.model.run_options import PREFIX
from shoal.model.services.lifecycle_hooks import POST_START, PRE_STOP
from shoal.model.shoal_labels import DUMP_COMMAND, LOAD_COMMAND

MASKED = "xxxxx"
"""The placeholder for secrets; Docker uses the same for proxy passwords."""

MAX_CHARACTERS = 64 << 20
"""Maximum size of one object; the largest service allowed is a tenth of it."""

_DECODER = json.JSONDecoder()
_ENCODER = json.JSONEncoder(separators=(",", ":"))
_SEPARATORS = re.compile(r"[\s,\[\]]*")
_EXEC = re.compile(r"(exec_\w+: )(.*)", re.DOTALL)
_PROGRAM_NAME = re.compile(r"[\w./][\w./+:-]{0,127}")
_COLUMNS = """
UID USER PID PPID PGID SID C PRI NI STIME START STARTED TTY TT TIME ELAPSED %CPU %MEM VSZ RSS SZ
STAT S F ADDR WCHAN LWP NLWP PSR CLS
"""
_PLAIN_COLUMNS = frozenset(_COLUMNS.split())
_COMMAND_LABELS = (PREFIX + POST_START, PREFIX + PRE_STOP, DUMP_COMMAND, LOAD_COMMAND)
_PLUGIN_SETTING = frozenset({"Name", "Description", "Settable", "Value"})
_UNMASKED_FIELDS = frozenset({"labels", "attributes"})


def masked(value: Any) -> Any:
    """Return a decoded response, or a part of one, with all secrets masked."""
    if isinstance(value, list):
        return [masked(item) if isinstance(item, dict | list) else item for item in value]
    if not isinstance(value, dict):
        return value
    if "Titles" in value and "Processes" in value:
        return _processes(value)
    if "Mountpoint" in value and "Status" in value:  # plugins may repeat a volume's options
        value = {**value, "Status": _values(value["Status"])}
    if "Path" in value and "Args" in value:  # a container's command, split in two
        value = {**value, "Path": _program([value["Path"], *(value["Args"] or ())])[0]}
    return {key: _field(key.lower(), item) for key, item in value.items()}


def masked_volume_options(value: Any) -> Any:
    """Mask only volume driver options in mounts, which deployers may not see."""
    if isinstance(value, list):
        return [masked_volume_options(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        key: masked(item) if key == "DriverConfig" else masked_volume_options(item)
        for key, item in value.items()
    }


def _field(key: str, value: Any) -> Any:
    if key in _UNMASKED_FIELDS:
        return _labels(value)
    rule = _RULES.get(key)
    return masked(value) if rule is None else rule(value)


def _labels(value: Any) -> Any:
    """Mask only the labels of hooks and dumps, which hold commands and variables."""
    if not isinstance(value, dict) or value.keys().isdisjoint(_COMMAND_LABELS):
        return value
    return {name: MASKED if name in _COMMAND_LABELS else text for name, text in value.items()}


def _assignments(value: Any) -> Any:
    """Mask the values in a list of `NAME=value` or in a map."""
    if isinstance(value, list):
        return [
            _values(item) if isinstance(item, dict) else _assignment(item) for item in value
        ]
    return _values(value)


def _assignment(text: object) -> str:
    name, equals, _ = str(text).partition("=")
    return f"{name}={MASKED}" if equals else name


def _values(value: Any) -> Any:
    """Mask all values of a map or list; empty ones stay empty."""
    if isinstance(value, dict) and value.keys() == _PLUGIN_SETTING:
        return {**value, "Value": _values(value["Value"])}
    if isinstance(value, dict):
        return dict.fromkeys(value, MASKED)
    if isinstance(value, list):
        return [MASKED] * len(value)
    return value and MASKED


def _program(value: Any) -> Any:
    """Mask a command, keeping the program name only if arguments follow it.

    A single word may be a whole command line, as in `KEY=value;run`.
    """
    if not isinstance(value, str | list) or not value:
        return masked(value)
    words = (value if isinstance(value, str) else str(value[0])).split(None, 1)
    has_arguments = len(words) > 1 or (isinstance(value, list) and len(value) > 1)
    if has_arguments and words and _PROGRAM_NAME.fullmatch(words[0]):
        return _after_first_word(value)
    return _values(value)


def _after_first_word(value: Any) -> Any:
    """Mask a string or a list, except for its first word."""
    if isinstance(value, list):
        return [*map(_after_first_word, value[:1]), *_values(value[1:])]
    if not isinstance(value, str):
        return masked(value)  # another field with the same key
    first, *rest = value.split(None, 1) or [""]
    return f"{first} {MASKED}" if rest else value


def _log_config(value: Any) -> Any:
    """Mask the options of a log driver, but not its type."""
    if not isinstance(value, dict):
        return value
    return {key: _values(item) if key != "Type" else item for key, item in value.items()}


def _action(value: Any) -> Any:
    """Mask the command in events of `exec`."""
    command = _EXEC.fullmatch(value) if isinstance(value, str) else None
    return masked(value) if command is None else command[1] + _program(command[2])


def _processes(top: Mapping[str, Any]) -> dict[str, Any]:
    """Mask a `docker top` response: command lines, and the columns after them."""
    titles: Sequence[str] = top["Titles"] or ()
    plain = next((at for at, t in enumerate(titles) if t not in _PLAIN_COLUMNS), len(titles))
    rows = [
        [*row[:plain], *map(_program, row[plain : plain + 1]), *_values(row[plain + 1 :])]
        for row in top["Processes"] or ()
    ]
    return {"Titles": titles, "Processes": rows}


_RULES: Mapping[str, Callable[[Any], Any]] = {
    "env": _assignments,
    "args": _values,
    "arguments": _values,
    "traefikarguments": _values,
    "data": lambda value: "" if isinstance(value, str) else masked(value),  # a config's base64
    "cmd": _values,
    "command": _program,
    "entrypoint": _program,
    "test": _after_first_word,  # a health check's command
    "createdby": _program,  # an image's history contains build arguments
    "description": _after_first_word,  # so do the steps of a build
    "onbuild": lambda value: value and [_after_first_word(step) for step in value],
    "options": _values,
    "driveropts": _values,
    "logconfig": _log_config,
    "action": _action,
    "status": _action,
}


class MaskedStream:
    """Masks a stream of JSON: one object, an array, or one object per line.

    An object is buffered until it is complete; array elements are masked one by one.
    """

    def __init__(self, mask: Callable[[Any], Any] = masked) -> None:
        self._mask = mask
        self._text = codecs.getincrementaldecoder("utf-8")()
        self._pending: list[str] = []
        self._size = 0
        self._next_attempt_size = 0

    def feed(self, data: bytes) -> bytes:
        """Add data and return complete objects, masked. `ValueError` if too large."""
        self._append(self._text.decode(data))
        if self._size > MAX_CHARACTERS:
            raise ValueError(f"an object of more than {MAX_CHARACTERS} characters")
        if b"\n" not in data and self._size < self._next_attempt_size:
            return b""  # parsing a long object after each piece would take quadratic time
        return self._take_complete()

    def end(self) -> bytes:
        """Flush the remaining data, masked; ValueError if an object is incomplete."""
        rest = self._take_complete()
        if self._size:
            raise ValueError("it ends in the middle of an object")
        return rest

    def _append(self, text: str) -> None:
        if text:
            self._pending.append(text)
            self._size += len(text)

    def _take_complete(self) -> bytes:
        """Take all complete objects, masked, and the text between them."""
        text, out, at = "".join(self._pending), [], 0
        while (separators := _SEPARATORS.match(text, at)) is not None:
            out.append(separators[0])
            at = separators.end()
            try:
                value, at = _DECODER.raw_decode(text, at)
            except json.JSONDecodeError:
                break
            out.append(_ENCODER.encode(self._mask(value)))
        self._pending, self._size = [], 0
        self._append(text[at:])
        self._next_attempt_size = 2 * self._size
        return "".join(out).encode()

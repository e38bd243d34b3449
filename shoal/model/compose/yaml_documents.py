"""Parses YAML as Compose does, and records the line of each value. Pure.

Only PyYAML's parser is used, not its constructor. The constructor follows YAML 1.1, in which
the port `22:22` is the number 1342 and `restart: no` is false, and it neither limits nesting
nor detects duplicate keys.
"""

import math
import re
from collections.abc import Iterator
from typing import Any

import msgspec
import yaml

from shoal.model.compose.key_paths import KeyPath
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import no_break_space_hint

_MAX_DEPTH, _MAX_VALUES, _MAX_CHARACTERS = 64, 200_000, 16 << 20
_PARSER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_RESET, _OVERRIDE, _STANDARD = "!reset", "!override", "tag:yaml.org,2002:"
_TEXT_TAGS = ("!", f"{_STANDARD}str", f"{_STANDARD}timestamp")
_TYPE_TAGS = tuple(_STANDARD + name for name in ("int", "float", "bool", "null"))
_OTHER_TAGS = (None, _RESET, _OVERRIDE, *(_STANDARD + name for name in ("map", "seq", "merge")))
_WORDS = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
_NO_BREAK_SPACE = "\u00a0"
_MISREAD_INDICATOR = re.compile(rf"(-|\S+:){_NO_BREAK_SPACE}")
_OCTAL = re.compile(r"[-+]?0[0-7]{1,21}")
_INTEGER = re.compile(
    r"[-+]?(0x[0-9a-f]{1,16}|0o[0-7]+|0b[01]+|0|[1-9][0-9]{0,19})", re.IGNORECASE
)
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")


class YamlDocument(msgspec.Struct, kw_only=True):
    """One document of a file.

    Attributes:
        replaced: paths tagged `!reset` or `!override`, which discard the values of earlier
            files.
        no_break_spaces: the line of each value that is text only because a no-break space
            follows its `:` or `-`. Errors about the value name that line.
    """

    file: str
    content: dict[str, Any] = {}
    lines: dict[KeyPath, int] = {}
    replaced: list[KeyPath] = []
    no_break_spaces: dict[KeyPath, int] = {}

    def known_part(self, path: KeyPath) -> KeyPath:
        """Return the longest prefix of a path that exists in the document."""
        while path and path not in self.lines:
            path = path[:-1]
        return path

    def position(self, path: KeyPath) -> str:
        known = self.known_part(path)
        if line := self.no_break_spaces.get(known):
            return f"{self.file}, line {line}{no_break_space_hint(_NO_BREAK_SPACE)}"
        return f"{self.file}, line {self.lines.get(known, 1)}"


class _Event(msgspec.Struct, gc=False):
    """The fields that we need from a parser event.

    This and `_Node` form no cycles, so they are not tracked by the garbage collector and a
    large file does not lengthen its pauses.
    """

    kind: type
    line: int
    tag: str | None
    anchor: str | None
    style: str | None
    value: str


class _Node(msgspec.Struct, gc=False):
    """A value's start event and its items; a mapping alternates keys and values.

    `values` and `characters` give its size with aliases expanded, computed without expanding
    them.
    """

    event: _Event
    items: tuple[_Node, ...] = ()
    values: int = 1
    characters: int = 0


def parse_documents(text: str, file: str) -> list[YamlDocument]:
    """Return the documents of a file, without empty ones.

    Raises:
        InvalidArgument: the file is not YAML, not a mapping, or too large. The message has the
            line.
    """
    try:
        return list(_Reader(text, file).documents())
    except yaml.MarkedYAMLError as error:
        raise InvalidArgument(_syntax_error(error, text, file)) from error
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, text.find(chr(error.character))) + 1
        raise InvalidArgument(
            f"{file}, line {line}: remove the control character U+{error.character:04X}"
        ) from error


def _syntax_error(error: Any, text: str, file: str) -> str:
    number = error.problem_mark.line
    lines = text.split("\n")
    line = "".join(lines[number : number + 1])
    sentence = f"{file}, line {number + 1}: invalid YAML: {error.problem}"
    if error.context_mark is not None and error.context_mark.line != number:
        sentence += f" {error.context} that starts in line {error.context_mark.line + 1}"
    if line.lstrip(" ").startswith("\t"):
        sentence += ": indent with spaces, not with tabs"
    elif line.startswith("```"):
        sentence += ": remove the Markdown fence"
    # After `key:`, a no-break space causes an error only at the next key.
    earlier = [text for text in lines[:number] if text.strip()[:1] not in ("", "#")]
    return sentence + no_break_space_hint("".join((*earlier[-1:], line)))


class _Reader:
    def __init__(self, text: str, file: str) -> None:
        self._events = map(_event, yaml.parse(text, _PARSER))
        self._document = YamlDocument(file=file)
        self._anchors: dict[str, _Node] = {}
        self._values = self._characters = 0

    def documents(self) -> Iterator[YamlDocument]:
        for event in self._events:
            if not issubclass(event.kind, yaml.NodeEvent):
                continue
            content = self._value(self._node(event, 0), ())
            if isinstance(content, dict):
                self._document.content = content
                yield self._document
            elif content is not None:
                sentence = "a compose file is a mapping with the key `services:`"
                raise self._error(event, sentence + no_break_space_hint(event.value))
            self._document = YamlDocument(file=self._document.file)

    def _node(self, event: _Event, depth: int) -> _Node:
        self._check_limits(event, depth)
        if issubclass(event.kind, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise self._error(
                    event,
                    f"*{event.anchor} needs a value with &{event.anchor} that ends before it",
                )
            return self._counted(self._anchors[event.anchor])
        if event.tag not in (*_OTHER_TAGS, *_TEXT_TAGS, *_TYPE_TAGS):
            raise self._error(
                event,
                "unknown tag: use !reset or !override, or quote text that starts with `!`",
            )
        node = self._counted(_Node(event, characters=len(event.value)))
        if issubclass(event.kind, yaml.CollectionStartEvent):
            items = []
            while not issubclass((inner := next(self._events)).kind, yaml.CollectionEndEvent):
                items.append(self._node(inner, depth + 1))
            node.items = tuple(items)
            node.values += sum(item.values for item in node.items)
            node.characters += sum(item.characters for item in node.items)
        if event.anchor:
            self._anchors[event.anchor] = node
        return node

    def _value(self, node: _Node, path: KeyPath) -> Any:
        """Return a node's value. Each use of an alias gets its own copy."""
        event = node.event
        self._check_limits(event, len(path))
        if issubclass(event.kind, yaml.ScalarEvent):
            if not event.style and _MISREAD_INDICATOR.match(event.value):
                self._document.no_break_spaces[path] = event.line
            return _scalar(event)
        if issubclass(event.kind, yaml.SequenceStartEvent):
            items = [item for item in node.items if item.event.tag != _RESET]
            for at, item in enumerate(items):
                self._document.lines[*path, at] = item.event.line
            return [self._value(item, (*path, at)) for at, item in enumerate(items)]
        found = {}
        for key, (line, item) in self._entries(node, len(path)).items():
            self._document.lines[*path, key] = line
            if item.event.tag in (_RESET, _OVERRIDE):
                self._document.replaced.append((*path, key))
            if item.event.tag != _RESET:
                found[key] = self._value(item, (*path, key))
        return found

    def _entries(self, node: _Node, depth: int) -> dict[str, tuple[int, _Node]]:
        """Return the line and value of each key in a mapping, including `<<` merges."""
        self._check_limits(node.event, depth)
        if not issubclass(node.event.kind, yaml.MappingStartEvent):
            raise self._error(node.event, "`<<` takes a mapping or a list of mappings")
        own: dict[str, tuple[int, _Node]] = {}
        merged: dict[str, tuple[int, _Node]] = {}
        for key, item in zip(node.items[::2], node.items[1::2], strict=True):
            name = self._key(key.event)
            if name == "<<" and not key.event.style:
                is_list = issubclass(item.event.kind, yaml.SequenceStartEvent)
                for source in item.items if is_list else [item]:
                    for other, entry in self._entries(source, depth + 1).items():
                        merged.setdefault(other, entry)
            elif name in own:
                raise self._error(
                    key.event, f"the key {name} is already in line {own[name][0]}"
                )
            else:
                own[name] = key.event.line, item
        return merged | own

    def _key(self, event: _Event) -> str:
        if not issubclass(event.kind, yaml.ScalarEvent):
            raise self._error(event, "a key must be text: quote a value that starts with `{{`")
        if event.value.startswith(_NO_BREAK_SPACE):
            raise self._error(event, f"indent with spaces{no_break_space_hint(event.value)}")
        return event.value

    def _counted(self, node: _Node) -> _Node:
        self._values += node.values
        self._characters += node.characters
        return node

    def _check_limits(self, event: _Event, depth: int) -> None:
        if depth > _MAX_DEPTH:
            raise self._error(event, f"values are nested more than {_MAX_DEPTH} levels deep")
        if self._values > _MAX_VALUES or self._characters > _MAX_CHARACTERS:
            raise self._error(
                event,
                f"with its aliases expanded, the file has more than {_MAX_VALUES} keys and"
                f" values or {_MAX_CHARACTERS >> 20} MiB of text",
            )

    def _error(self, event: _Event, sentence: str) -> InvalidArgument:
        return InvalidArgument(f"{self._document.file}, line {event.line}: {sentence}")


def _event(parsed: Any) -> _Event:
    tag, anchor, style = (getattr(parsed, name, None) for name in ("tag", "anchor", "style"))
    line, value = parsed.start_mark.line + 1, getattr(parsed, "value", "")
    return _Event(type(parsed), line, tag, anchor, style, value)


def _scalar(event: _Event) -> Any:
    text = event.value
    if event.tag in _TEXT_TAGS or (event.style and event.tag not in _TYPE_TAGS):
        return text
    return _unquoted(text)


def is_plain_text(text: str) -> bool:
    """Whether YAML parses this as a string even without quotes."""
    return isinstance(_unquoted(text), str)


def _unquoted(text: str) -> Any:
    if text in _WORDS:
        return _WORDS[text]
    digits = text[0] + text[1:].replace("_", "")
    if _OCTAL.fullmatch(digits):
        return int(digits, 8)
    if _INTEGER.fullmatch(digits) and -(1 << 63) <= int(digits, 0) < 1 << 64:
        return int(digits, 0)
    if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)):
        return float(digits)
    return text

"""Changes one value in the text of a Compose file, preserving all other lines. Pure.

Editing the text avoids YAML libraries, which re-indent the whole file. These edits ignore YAML
merge keys, so callers must parse the result to verify it.
"""

from collections.abc import Sequence
from typing import Any

import yaml

from shoal.model.compose.compose_text import yaml_text

ABSENT = object()
"""The value that removes a key."""


def with_value(text: str, path: Sequence[str], value: object) -> str:
    """Set the value at a key path; do nothing if the path is under an anchor."""
    try:
        root = yaml.compose(text, yaml.SafeLoader)
    except yaml.YAMLError:  # several documents, or a duplicate anchor
        return text
    return _within(text, root, path, value) if _is_collection(root) else text


def _is_collection(node: Any) -> bool:
    return isinstance(node, yaml.CollectionNode) and bool(node.value)


def _entries(node: Any) -> list[tuple[str, Any, Any]]:
    """Return each entry's name, first node and last node. List items are `NAME=value`."""
    if isinstance(node, yaml.MappingNode):
        return [(key.value, key, item) for key, item in node.value]
    scalars = (item for item in node.value if isinstance(item, yaml.ScalarNode))
    return [(item.value.partition("=")[0], item, item) for item in scalars]


def _within(text: str, node: Any, path: Sequence[str], value: object) -> str:
    entries = _entries(node)
    for name, first, last in entries:
        if name != path[0]:
            continue
        if text.startswith("&", last.start_mark.index):
            return text
        if path[1:] and _is_collection(last):
            return _within(text, last, path[1:], value)
        start, end = first.start_mark.index, _end(text, last)
        if value is ABSENT:
            return _without(text, node, start, end)
        return text[:start] + _entry(node, first, path, value) + text[end:]
    if value is ABSENT or not entries:
        return text
    first = entries[0][1]
    start, entry = first.start_mark.index, _entry(node, first, path, value)
    if node.flow_style:
        return f"{text[:start]}{entry}, {text[start:]}"
    end = _line_end(text, _end(text, node))
    return f"{text[:end]}\n{text[start - first.start_mark.column : start]}{entry}{text[end:]}"


def _entry(parent: Any, first: Any, path: Sequence[str], value: object) -> str:
    """Return the YAML text of an entry, indented like its sibling `first`."""
    if isinstance(parent, yaml.SequenceNode):
        item = path[0] if value is None else f"{path[0]}={value}"
        return yaml_text([item], in_one_line=True).strip()[1:-1]
    for key in reversed(path):
        value = {key: value}
    if parent.flow_style:
        return yaml_text(value, in_one_line=True).strip()[1:-1]
    return yaml_text(value).rstrip("\n").replace("\n", "\n" + " " * first.start_mark.column)


def _without(text: str, parent: Any, start: int, end: int) -> str:
    if parent.flow_style:
        return text[:start] + text[end:].lstrip(", ")
    return text[: text.rfind("\n", 0, start) + 1] + text[_line_end(text, end) + 1 :]


def _end(text: str, node: Any) -> int:
    """Return a YAML node's end offset, excluding the trailing comments of a block."""
    if not _is_collection(node) or node.flow_style:
        return len(text[: node.end_mark.index].rstrip())
    last = node.value[-1]
    return max(_end(text, child) for child in (last if isinstance(last, tuple) else [last]))


def _line_end(text: str, at: int) -> int:
    return f"{text}\n".index("\n", at)

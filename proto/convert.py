"""Converts model structs to protobuf messages and back, matching fields by name.

Each `shoal.model` struct that crosses the wire has a message with the same field names, which
`tests/unit/proto/test_convert.py` checks. Each pair's converter is built once. Only the
dispatcher and the agent's session see messages.
"""

import enum
import types
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import cache
from operator import attrgetter
from typing import Any, Union, get_args, get_origin

import msgspec
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from proto import types_pb2


def to_message[M: Message](value: msgspec.Struct, message: M) -> M:
    """Fill an empty message from a struct; returns the message."""
    for write in _writers(type(value)):
        write(value, message)
    return message


def from_message[T: msgspec.Struct](message: Message, model: type[T]) -> T:
    """Convert a message to a struct. Unset fields take the struct's defaults."""
    found: dict[str, Any] = {}
    for name, read in _readers(model):
        value = read(message)
        if value is not _UNSET:
            found[name] = value
    return model(**found)


_UNSET = object()
Write = Callable[[Any, Any], None]
Read = Callable[[Any], Any]


def message_field(name: str) -> str:
    """Return a struct field's protobuf name, without a trailing underscore."""
    return name.rstrip("_")


def bare(annotation: Any) -> tuple[Any, bool]:
    """Return a type without `None`, and whether it was optional."""
    if get_origin(annotation) in (types.UnionType, Union):
        rest = [arg for arg in get_args(annotation) if arg is not type(None)]
        return rest[0], True
    return annotation, False


@cache
def _writers(model: type[msgspec.Struct]) -> tuple[Write, ...]:
    return tuple(_writer(field.name, field.type) for field in msgspec.structs.fields(model))


def _writer(name: str, annotation: Any) -> Write:
    kind, _ = bare(annotation)
    target = message_field(name)
    origin = get_origin(kind)
    if origin is tuple:
        return _repeated_writer(name, target, get_args(kind)[0])
    if origin is not None and issubclass(origin, Mapping):

        def write_map(value: Any, message: Any) -> None:
            getattr(message, target).update(getattr(value, name) or {})

        return write_map

    def write(value: Any, message: Any) -> None:
        item = getattr(value, name)
        if item is None:
            return
        if isinstance(item, msgspec.Struct):
            part = getattr(message, target)
            part.SetInParent()
            to_message(item, part)
        elif isinstance(item, datetime):
            getattr(message, target).FromDatetime(item)
        else:
            setattr(message, target, int(item) if isinstance(item, enum.IntEnum) else item)

    return write


def _repeated_writer(name: str, target: str, inner: Any) -> Write:
    def write_texts(value: Any, message: Any) -> None:
        if texts := getattr(value, name):
            getattr(message, target).extend(texts)

    def write(value: Any, message: Any) -> None:
        into = getattr(message, target)
        for item in getattr(value, name):
            if isinstance(item, msgspec.Struct):
                to_message(item, into.add())
            elif isinstance(item, tuple):
                into.append(types_pb2.StringList(values=item))
            else:
                into.append(item)

    return write_texts if inner is str else write


@cache
def _readers(model: type[msgspec.Struct]) -> tuple[tuple[str, Read], ...]:
    return tuple(
        (field.name, _reader(field.name, field.type)) for field in msgspec.structs.fields(model)
    )


def _reader(name: str, annotation: Any) -> Read:
    kind, optional = bare(annotation)
    source = message_field(name)
    origin = get_origin(kind)
    if origin is tuple:
        return _repeated_reader(source, get_args(kind)[0])
    if origin is not None and issubclass(origin, Mapping):
        return lambda message: dict(getattr(message, source)) or (None if optional else {})
    plain = getattr(kind, "__supertype__", kind)
    convert = _scalar_reader(plain)
    if optional or issubclass(plain, msgspec.Struct | datetime):

        def read_present(message: Any) -> Any:
            return convert(getattr(message, source)) if message.HasField(source) else _UNSET

        return read_present
    if convert is _same:
        return attrgetter(source)
    return lambda message: convert(getattr(message, source))


def _repeated_reader(source: str, inner: Any) -> Read:
    if get_origin(inner) is tuple:
        return lambda message: tuple(tuple(item.values) for item in getattr(message, source))
    convert = _scalar_reader(getattr(inner, "__supertype__", inner))
    return lambda message: (
        tuple(map(convert, items)) if (items := getattr(message, source)) else ()
    )


def _scalar_reader(kind: Any) -> Callable[[Any], Any]:
    if issubclass(kind, msgspec.Struct):
        return lambda item: from_message(item, kind)
    if issubclass(kind, datetime):
        return _instant
    if issubclass(kind, enum.IntEnum):
        return lambda item: kind(item)
    if issubclass(kind, enum.StrEnum):  # a newer version's value stays text
        members = {member.value: member for member in kind}
        return lambda item: members.get(item, item)
    return _same


def _same(item: Any) -> Any:
    return item


def _instant(stamp: Timestamp) -> datetime:
    return stamp.ToDatetime(tzinfo=UTC)

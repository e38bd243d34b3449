"""Generates request bodies with one invalid or unusual value, from a route's body type.

Every field is visited, at every depth. *Wrong* values do not fit the field's type: a route must
reject them and name the field. *Strange* values fit: a route may accept or reject them, but
must not crash.
"""

import copy
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import Raw, inspect

from shoal.model.formats.json_names import STRING_OR_LIST

Steps = tuple[str | int, ...]

_KEY = "key"
_LONG = "x" * 70_000
_STRANGE_TEXTS = (
    *("", " ", "\0", "a\0b", "\x1b[2J", "a\nb", "../../../etc/passwd", "/", ".", _LONG),
    *(
        "{{",
        "{{.Nothing.There}}",
        "ünï🐳",
        "\u202egnp",
        "%s%n",
        "-1",
        "a,b=c",
        "=",
        ":",
        "a:b:c",
    ),
)
_STRANGE_NUMBERS = (
    *(0, 1, -1, -2, 2**31 - 1, 2**31, 2**32, 2**53 + 1, 2**63 - 1, -(2**63)),
    *(2**63, 2**64, -(2**63) - 1),
)
_NO_NUMBERS = (b"1e400", b"NaN", b"Infinity", b"-", b"0x10", b"01", b"1_000")


class Spoiled(msgspec.Struct, frozen=True, kw_only=True):
    """A request body, and the path of its one bad value.

    Attributes:
        wrong: the value does not fit the field's type.
        named: the error must name the field, because the body is valid JSON.
    """

    path: str
    value: bytes
    body: bytes
    wrong: bool
    named: bool = False


def spoil(model: type[msgspec.Struct], good: Any) -> Iterator[Spoiled]:
    """All bodies that differ from `good` in one place."""
    for steps, kind in _places(inspect.type_info(model), ()):
        for value in _wrong(kind):
            is_list = isinstance(value, str) and not STRING_OR_LIST.isdisjoint(steps[-1:])
            yield _spoiled(good, steps, value, wrong=not is_list, named=not is_list)
        for value in _strange(kind):
            yield _spoiled(good, steps, value, wrong=False)
        for raw in _NO_NUMBERS if _takes_numbers(kind) else ():
            yield _spoiled(good, steps, Raw(raw), wrong=True)


def _places(kind: inspect.Type, steps: Steps) -> Iterator[tuple[Steps, inspect.Type]]:
    for option in _kinds(kind):
        match option:
            case inspect.StructType():
                for field in option.fields:
                    below = (*steps, field.encode_name)
                    yield below, field.type
                    yield from _places(field.type, below)
            case inspect.VarTupleType() | inspect.ListType():
                yield (*steps, 0), option.item_type
                yield from _places(option.item_type, (*steps, 0))
            case inspect.DictType():
                yield (*steps, _KEY), option.value_type
                yield from _places(option.value_type, (*steps, _KEY))
            case _:
                continue


def _kinds(kind: inspect.Type) -> list[inspect.Type]:
    """Return the alternatives of a type, except null."""
    options = kind.types if isinstance(kind, inspect.UnionType) else (kind,)
    return [option for option in options if not isinstance(option, inspect.NoneType)]


def _takes_numbers(kind: inspect.Type) -> bool:
    return any(
        isinstance(option, inspect.IntType | inspect.FloatType) for option in _kinds(kind)
    )


def _wrong(kind: inspect.Type) -> list[Any]:
    """Return JSON values that fit no alternative of the type."""
    kinds = _kinds(kind)
    if any(isinstance(option, inspect.AnyType | inspect.CustomType) for option in kinds):
        return []
    samples: list[tuple[Any, tuple[type[inspect.Type], ...]]] = [
        ("true", (inspect.StrType, inspect.BytesType)),
        (7, (inspect.IntType, inspect.FloatType)),
        (1.5, (inspect.FloatType,)),
        (True, (inspect.BoolType,)),
        ([], (inspect.VarTupleType, inspect.ListType)),
        ({}, (inspect.StructType, inspect.DictType)),
    ]
    wrong = [v for v, takers in samples if not any(isinstance(k, takers) for k in kinds)]
    if all(isinstance(option, inspect.BytesType) for option in kinds):
        wrong.append("not base64!")
    return wrong


def _strange(kind: inspect.Type) -> Iterator[Any]:
    for option in _kinds(kind):
        match option:
            case inspect.StrType():
                yield from _STRANGE_TEXTS
                yield Raw(b'"\\ud800"')
            case inspect.IntType():
                yield from _STRANGE_NUMBERS
                yield Raw(b"1" * 400)
            case inspect.FloatType():
                yield from (-1, 2, 1e308, -0.0, 5e-324)
            case inspect.BoolType():
                yield from (True, False)
            case inspect.BytesType():
                yield from ("", "AA==", "A" * 80_000)
            case inspect.VarTupleType():
                yield from ([], [_sample(option.item_type)] * 2_000, [None])
            case inspect.DictType():
                sample = _sample(option.value_type)
                yield from ({}, {"": sample}, {"\0": sample}, {_LONG: sample}, {"a": None})
                yield {str(number): sample for number in range(2_000)}
            case inspect.StructType():
                yield from ({}, {"NoSuchField": [1, {"a": None}]})
            case _:
                continue
    yield None


def _sample(kind: inspect.Type) -> Any:
    match _kinds(kind)[0]:
        case inspect.StrType():
            return "a"
        case inspect.IntType() | inspect.FloatType():
            return 1
        case inspect.BoolType():
            return True
        case inspect.VarTupleType() | inspect.ListType():
            return []
        case _:
            return {}


def _spoiled(
    good: Any, steps: Steps, value: Any, *, wrong: bool, named: bool = False
) -> Spoiled:
    encoded = bytes(value) if isinstance(value, Raw) else msgspec.json.encode(value)
    body = copy.deepcopy(good)
    _plant(body, steps, Raw(encoded))
    return Spoiled(
        path=path_of(steps),
        value=encoded,
        body=msgspec.json.encode(body),
        wrong=wrong,
        named=named,
    )


def _plant(body: Any, steps: Steps, value: Raw) -> None:
    here = body
    for step, following in zip(steps, (*steps[1:], None), strict=True):
        if following is None:
            deeper: Any = value
        else:
            deeper = [] if isinstance(following, int) else {}
        if isinstance(here, list):
            if not here:
                here.append(deeper)
            elif following is None or type(here[0]) is not type(deeper):
                here[0] = deeper
            here = here[0]
        else:
            if following is None or type(here.get(step)) is not type(deeper):
                here[step] = deeper
            here = here[step]


def path_of(steps: Steps) -> str:
    """Format a path as error messages do: `Mounts[0].Target`, `Labels[...]`."""
    path = ""
    for step in steps:
        if isinstance(step, int):
            path += f"[{step}]"
        elif step == _KEY:
            path += "[...]"
        else:
            path += f".{step}" if path else step
    return path

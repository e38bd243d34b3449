"""The API's routes and what each reads of a request, run by a version's Python: prints JSON.

The programs' own route tables are made over stand-ins. What a handler asks its `Call` for is
read from its source, and from that of the functions that it names and that take a call too.
"""

import ast
import importlib
import inspect
import json
import re
import sys
import textwrap
import typing
from collections.abc import Collection, Iterator
from typing import Any

import msgspec
from msgspec import inspect as types

import shoal
from agent.api import app as of_host
from manager.api import app as of_cluster

_QUERY = ("text", "texts", "flag", "number")
_BODY = ("body", "optional_body", "decode", "decode_paced")
_PLAIN = (ast.Attribute, ast.Constant, ast.Name, ast.Set, ast.expr_context)


def routes() -> dict[str, dict[str, None]]:
    """`GET /path/{}` -> the names of its query and filters, the fields of its body."""
    found: dict[str, dict[str, None]] = {}
    for make in (of_host.build, of_cluster.cluster_api):
        hints = typing.get_type_hints(make)
        del hints["return"]
        for route in make(*map(_stand_in, hints.values())):
            path = re.sub(r"\{\w+", "{", route.pattern)
            read = found.setdefault(f"{route.method} {path}", {})
            read |= dict.fromkeys(_read(route.handler))
            found.setdefault(
                f"{route.method} {path.replace('{*', '{')}", read
            )  # one segment too
    return found


class _StandIn:
    """Whatever a route table is made over: it has every attribute, and is a number too."""

    def __getattr__(self, name: str) -> "_StandIn":
        return _StandIn()

    def __call__(self, *_: object, **__: object) -> "_StandIn":
        return _StandIn()

    def __gt__(self, other: object) -> bool:
        return False


def _stand_in(kind: Any) -> Any:
    if getattr(kind, "__name__", "") == "Builds":  # which loads its handlers at the first build
        module = "agent.api.build" + ("" if shoal.__version__ == "0.2.0" else ".handlers")
        handlers = importlib.import_module(module).BuildHandlers(_stand_in(None))
        handlers.cache_mounts = handlers.grpc = handlers.session = _StandIn()
        return handlers
    parts = typing.get_args(kind)
    return tuple(_StandIn() for _ in parts) if parts else _StandIn()


def _read(handler: object, above: Collection[object] = ()) -> Iterator[str]:
    """What a function reads of the call, and what those do that it names and that take one."""
    function = handler.__func__ if inspect.ismethod(handler) else handler
    if not inspect.isfunction(function) or function in above:
        return
    if "call" not in inspect.signature(function).parameters:
        return
    inner = inspect.getclosurevars(function).nonlocals  # what a wrapper wraps is among them
    known = {**function.__globals__, **inner, "self": getattr(handler, "__self__", None)}
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))):
        if isinstance(node, ast.Call):
            yield from _said(node, known)
        elif isinstance(node, ast.Name | ast.Attribute):
            yield from _read(_value(node, known), (*above, function))


def _said(node: ast.Call, known: dict[str, Any]) -> Iterator[str]:
    """What one expression reads, if it is a question to the call."""
    if not isinstance(node.func, ast.Attribute) or not node.args:
        return
    name, wanted = node.func.attr, _value(node.args[-1], known)
    if name in _QUERY and isinstance(asked := _value(node.args[0], known), str):
        yield f"?{asked}"
    elif name == "filters" and isinstance(wanted, Collection):
        yield from (f"?filters={one}" for one in wanted)
    elif name in _BODY and isinstance(wanted, type) and issubclass(wanted, msgspec.Struct):
        yield from _fields(types.type_info(wanted), "")


def _value(node: ast.expr, known: dict[str, Any]) -> Any:
    """What an expression is where it is written; None where only a request can say."""
    if not all(isinstance(part, _PLAIN) for part in ast.walk(node)):
        return None
    try:
        return eval(ast.unparse(node), known)
    except (NameError, AttributeError, TypeError):
        return None


def _fields(kind: types.Type, path: str, inside: tuple[type, ...] = ()) -> Iterator[str]:
    """Paths of all fields below a type."""
    match kind:
        case types.StructType() if kind.cls not in inside:
            for field in kind.fields:
                yield (within := f"{path}.{field.encode_name}")
                yield from _fields(field.type, within, (*inside, kind.cls))
        case types.UnionType():
            for one in kind.types:
                yield from _fields(one, path, inside)
        case types.DictType():
            yield from _fields(kind.value_type, f"{path}.*", inside)
        case types.CollectionType():
            yield from _fields(kind.item_type, path, inside)
        case _:
            return


if __name__ == "__main__":
    json.dump(routes(), sys.stdout)

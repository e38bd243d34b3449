"""Print the API's routes and their request inputs as JSON; run with a version's Python.

The real route tables are built with stand-in dependencies. A handler's inputs are found by
parsing its source and that of the functions it references that also take a `Call`.
"""

import ast
import asyncio
import importlib
import inspect
import json
import re
import sys
import textwrap
import typing
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import Any

import msgspec
from msgspec import inspect as types

from agent.api import app as of_host
from manager.api import app as of_cluster

_QUERY = ("text", "texts", "flag", "number", "json_query")
_BODY = ("body", "optional_body", "decode", "decode_paced")
Input = tuple[str, Any]
"""A method of `Call` or "body", with the parameter, filter key or body type that it reads."""
_PLAIN = (ast.Attribute, ast.Constant, ast.Name, ast.Set, ast.expr_context)


def routes() -> dict[str, dict[str, None]]:
    """Map `GET /path/{}` to its query parameters, filters and body fields."""
    found: dict[str, dict[str, None]] = {}
    for make in (of_host.build, of_cluster.cluster_api):
        hints = typing.get_type_hints(make)
        del hints["return"]
        for route, handler in with_handlers(make(*map(_stand_in, hints.values()))):
            path = re.sub(r"\{\w+", "{", route.pattern)
            read = found.setdefault(f"{route.method} {path}", {})
            read |= dict.fromkeys(_names(inputs_of(handler)))
            found.setdefault(
                f"{route.method} {path.replace('{*', '{')}", read
            )  # also matches a single segment
    return found


def with_handlers(router: Any) -> Iterator[tuple[Any, object]]:
    """Yield each route with its handler, after importing the features that load late."""
    for route in router:
        if feature := getattr(route, "feature", None):
            loaded = asyncio.run(router.load(feature))
            yield route, {str(key): loaded[key] for key in loaded}[str(route)]
        else:
            yield route, route.handler


def _names(inputs: Iterable[Input]) -> Iterator[str]:
    for method, value in inputs:
        if method == "body":
            yield from _fields(types.type_info(value), "")
        else:
            yield f"?filters={value}" if method == "filters" else f"?{value}"


class _StandIn:
    """A placeholder dependency: it has every attribute and compares like a number."""

    def __getattr__(self, name: str) -> "_StandIn":
        return _StandIn()

    def __call__(self, *_: object, **__: object) -> "_StandIn":
        return _StandIn()

    def __gt__(self, other: object) -> bool:
        return False


def _stand_in(kind: Any) -> Any:
    if getattr(kind, "__name__", "") == "Builds":  # which loads its handlers at the first build
        module = "agent.api.build" + (".handlers" if hasattr(kind, "load") else "")
        handlers = importlib.import_module(module).BuildHandlers(_stand_in(None))
        handlers.cache_mounts = handlers.grpc = handlers.session = _StandIn()
        handlers.load = partial(_load_builder, handlers)
        return handlers
    parts = typing.get_args(kind)
    return tuple(_StandIn() for _ in parts) if parts else _StandIn()


async def _load_builder(classic: object) -> tuple[object, ...]:
    from agent.api.build.buildkit import BuildKitHandlers

    return classic, BuildKitHandlers(_stand_in(None))


def inputs_of(handler: object, above: Collection[object] = ()) -> Iterator[Input]:
    """Yield the request inputs of a function and of those it passes the call to."""
    if isinstance(handler, partial):
        for part in (handler.func, *handler.args):
            yield from inputs_of(part, above)
    function = handler.__func__ if inspect.ismethod(handler) else handler
    if not inspect.isfunction(function) or function in above:
        return
    # `inspect.signature` would evaluate annotations whose names exist only for mypy.
    code = inspect.unwrap(function).__code__
    if "call" not in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
        return
    # includes the function that a wrapper wraps
    inner = inspect.getclosurevars(function).nonlocals
    known = {**function.__globals__, **inner, "self": getattr(handler, "__self__", None)}
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))):
        if isinstance(node, ast.Call):
            yield from _said(node, known)
        elif isinstance(node, ast.Name | ast.Attribute):
            yield from inputs_of(_value(node, known), (*above, function))


def _said(node: ast.Call, known: dict[str, Any]) -> Iterator[Input]:
    """Yield the inputs that one expression reads, if it is a `Call` accessor."""
    if not isinstance(node.func, ast.Attribute) or not node.args:
        return
    name, wanted = node.func.attr, _value(node.args[-1], known)
    if name in _QUERY and isinstance(asked := _value(node.args[0], known), str):
        yield name, asked
    elif name == "filters" and isinstance(wanted, Collection):
        yield from ((name, key) for key in wanted)
    elif name in _BODY and isinstance(wanted, type) and issubclass(wanted, msgspec.Struct):
        yield "body", wanted


def _value(node: ast.expr, known: dict[str, Any]) -> Any:
    """Evaluate an expression statically; None if it depends on the request."""
    if not all(isinstance(part, _PLAIN) for part in ast.walk(node)):
        return None
    try:
        return eval(ast.unparse(node), known)
    except (NameError, AttributeError, TypeError):
        return None


def _fields(kind: types.Type, path: str, inside: tuple[type, ...] = ()) -> Iterator[str]:
    """Yield the paths of all fields nested in a type."""
    match kind:
        case types.StructType() if kind.cls not in inside:
            for field in kind.fields:
                yield (within := f"{path}.{field.encode_name}")
                yield from _fields(field.type, within, (*inside, kind.cls))
        case types.UnionType():
            for member in kind.types:
                yield from _fields(member, path, inside)
        case types.DictType():
            yield from _fields(kind.value_type, f"{path}.*", inside)
        case types.CollectionType():
            yield from _fields(kind.item_type, path, inside)
        case _:
            return


if __name__ == "__main__":
    json.dump(routes(), sys.stdout)

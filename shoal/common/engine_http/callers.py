"""The caller of the current request, and how it is propagated between Shoal's daemons.

The agent that a client connects to identifies the caller (`agent.audit.socket_peers`). Every
daemon that forwards the request replaces the incoming header with its own.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

import msgspec

from shoal.common.engine_http.call import Call
from shoal.model.access.audit import SHOAL, Caller
from shoal.model.errors import InvalidArgument

CALLER = "X-Shoal-Caller"

_current: ContextVar[Caller] = ContextVar("caller", default=SHOAL)


def current_caller() -> Caller:
    """Return this task's caller; `SHOAL` unless a request started the task."""
    return _current.get()


def caller_is_limited() -> bool:
    """Whether the current caller is denied privileged access to hosts."""
    return _current.get().is_limited


def caller_apps() -> tuple[str, ...]:
    """Return the apps that the current caller is limited to; empty without that limit."""
    return _current.get().apps


def caller_sees(app: str) -> bool:
    """Whether the current caller may see an app's objects; `app` is empty for all others."""
    apps = caller_apps()
    return not apps or app in apps


@contextmanager
def acting_as(caller: Caller) -> Iterator[None]:
    """Attribute the block, and the tasks that it starts, to this caller."""
    token = _current.set(caller)
    try:
        yield
    finally:
        _current.reset(token)


@lru_cache(maxsize=64)
def encode_caller(caller: Caller) -> str:
    """Return the `CALLER` header's value, percent-encoded to ASCII."""
    return quote(msgspec.json.encode(caller), safe='{}":,')


def caller_headers() -> list[tuple[str, str]]:
    """Return the headers that pass the current caller on to another daemon."""
    return [(CALLER, encode_caller(current_caller()))]


async def forwarded_caller(call: Call) -> Caller:
    """Return the caller in the header; only for requests from a Shoal daemon."""
    value = call.request.headers.get(CALLER)
    return SHOAL if value is None else _decode(value)


@lru_cache(maxsize=64)
def _decode(value: str) -> Caller:
    try:
        return msgspec.json.decode(unquote_to_bytes(value), type=Caller)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise InvalidArgument(f"the header {CALLER} names no caller: {error}") from error

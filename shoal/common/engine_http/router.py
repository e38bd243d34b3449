"""Find the handler for a request by method and path pattern.

In a pattern `{name}` stands for one path segment and `{name*}` for any number of them, since
image names contain slashes. A pattern without variables wins; of the others, the first that
matches, so add special paths before general ones.
"""

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from urllib.parse import unquote

import msgspec
from aiohttp import web

from shoal.common.engine_http.call import Call

Handler = Callable[[Call], Awaitable[web.StreamResponse]]

_VARIABLE = re.compile(r"\{(\w+)(\*?)\}")


class Route(msgspec.Struct, frozen=True):
    """One path of the API.

    Attributes:
        stream: the handler only reads or follows something and is cancelled when the client
            disconnects. All others run to their end, so that nothing is left half done.
    """

    method: str
    pattern: str
    handler: Handler
    stream: bool = False


class Router:
    """Routes, indexed by method and first path segment."""

    def __init__(self) -> None:
        self._table: dict[tuple[str, str], list[tuple[re.Pattern[str], Route]]] = {}

    def __iter__(self) -> Iterator[Route]:
        return (route for routes in self._table.values() for _, route in routes)

    def add(
        self,
        method: str,
        pattern: str,
        handler: Handler,
        *,
        stream: bool = False,
        json: bool = False,
    ) -> None:
        """Add a route; with `json` the body is checked before the handler looks anything up."""
        route = Route(method, pattern, _with_json_check(handler) if json else handler, stream)
        key = (method, _first_segment(pattern))
        routes = self._table.setdefault(key, [])
        routes.append((compile_pattern(pattern), route))
        routes.sort(key=lambda each: "{" in each[1].pattern)

    def find(self, method: str, path: str) -> tuple[Route, Mapping[str, str]] | None:
        """Return the route for a path and the path's variable parts.

        The path has no version and is still URL-encoded.
        """
        for first in (_first_segment(path), ""):
            for regex, route in self._table.get((method, first), ()):
                match = regex.fullmatch(path)
                if match is not None:
                    return route, {k: unquote(v) for k, v in match.groupdict().items()}
        return None


def _with_json_check(handler: Handler) -> Handler:
    async def serve(call: Call) -> web.StreamResponse:
        await call.keep_json()
        return await handler(call)

    return serve


def _first_segment(path: str) -> str:
    first = path.lstrip("/").partition("/")[0]
    return "" if "{" in first else first


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Return the expression for a path pattern, with a named group for each variable."""
    regex, end = "", 0
    for match in _VARIABLE.finditer(pattern):
        regex += re.escape(pattern[end : match.start()])
        regex += f"(?P<{match[1]}>{'.+' if match[2] else '[^/]+'})"
        end = match.end()
    return re.compile(regex + re.escape(pattern[end:]), re.DOTALL)

"""The declaration of an API route, and how a request's path is matched against routes."""

import re
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Literal, override
from urllib.parse import unquote

from msgspec import Struct

from shoal.model.access.api import Role

VIEWER, DEPLOYER, ADMIN = Role.VIEWER, Role.DEPLOYER, Role.ADMIN
KEEP_ALIVE_SECONDS = 10.0
"""A stream of events, such as a deploy's, sends one this often, an empty one if necessary."""
Feature = Literal[
    "backups",
    "builder",
    "disk usage",
    "dns",
    "editor",
    "git",
    "git jobs",
    "hosts",
    "lifecycle",
    "mesh",
    "observability",
    "outdated",
    "recovery",
    "removal",
    "replication",
    "review files",
    "reviews",
    "self-test",
    "traffic",
    "usage",
    "volume jobs",
    "volume moves",
]

_VARIABLE = re.compile(r"\{(\w+)(\*?)\}")


class Check(Enum):
    """Which object to check for host privileges when a non-admin sends the request."""

    BUILD = auto()
    CONTAINER = auto()
    NEW_CONTAINER = auto()
    COMMITTED_CONTAINER = auto()
    CONNECTED_CONTAINER = auto()
    EXEC = auto()
    NEW_EXEC = auto()
    NEW_NETWORK = auto()
    NEW_VOLUME = auto()
    NETWORK = auto()
    VOLUME = auto()


class Scope(Enum):
    """How a route is confined for a user who is limited to apps."""

    REFUSED = auto()
    OPEN = auto()
    """It shows and changes nothing of any app."""
    APP = auto()
    """The path's `{app}` is one of the user's apps."""
    SERVICE = auto()
    """The path's `{id}` is a service of the user's apps; likewise for the next kinds."""
    TASK = auto()
    CONTAINER = auto()
    EXEC = auto()
    NETWORK = auto()
    SECRET = auto()
    CONFIG = auto()
    VOLUME = auto()
    """The path's `{name}` is a volume of the user's apps."""
    IMAGE = auto()
    """The path's `{name}` is an image that the user may use."""
    LIST = auto()
    """The gateway removes the objects of other apps from the response."""
    HANDLER = auto()
    """The handler, or the check of its write, confines it by `caller_apps`."""


class Route(Struct, frozen=True):
    """An API route, with its access control and audit log settings.

    Attributes:
        pattern: the path without an API version. `{name}` matches one segment and `{name*}`
            several, since image names contain slashes.
        role: the lowest role that may use the route on the user API port.
        scope: how it is confined for users who are limited to apps. By default they may use
            only the routes below `/shoal/v1/apps/{app}`; see `app_scope`.
        role_in_apps: replaces `role` for users who are limited to apps.
        unmasked_for: lower roles get the response with its secrets masked.
        read_only_socket: `docker-readonly.sock` allows this `GET`.
        workers: workers may request it from another node; otherwise only managers may.
        stream: the handler is cancelled when the client disconnects. Other handlers run to
            their end, so that no change is left half done.
        hijacks: the client may keep sending after the request.
        json: invalid JSON in the body is rejected before the handler looks anything up.
        audit: kind and action for the host's audit log; None logs nothing. By default reads
            are not logged, and writes are named after the path.
        feature: the handler is imported with this feature, at the first request.
    """

    method: str
    pattern: str
    role: Role
    check: Check | None = None
    scope: Scope | None = None
    role_in_apps: Role | None = None
    unmasked_for: Role = DEPLOYER
    read_only_socket: bool = False
    workers: bool = False
    stream: bool = False
    hijacks: bool = False
    json: bool = False
    audit: str | None = ""
    feature: Feature | None = None

    @override
    def __str__(self) -> str:
        return f"{self.method} {self.pattern}"

    @property
    def app_scope(self) -> Scope:
        if self.scope is not None:
            return self.scope
        is_of_app = f"{self.pattern}/".startswith("/shoal/v1/apps/{app}/")
        return Scope.APP if is_of_app else Scope.REFUSED

    def path(self, **variables: object) -> str:
        """Return the path for a request. The values must already be URL-encoded."""
        return _VARIABLE.sub(lambda match: str(variables[match[1]]), self.pattern)


class RouteIndex[R: Route]:
    """Finds the most specific route for a request, regardless of the order of routes."""

    def __init__(self, routes: Iterable[R] = ()) -> None:
        self._routes: dict[tuple[str, str], R] = {}
        self._patterns: dict[tuple[str, str], list[tuple[re.Pattern[str], R]]] = {}
        for route in routes:
            self.add(route)

    def __iter__(self) -> Iterator[R]:
        return iter(self._routes.values())

    def add(self, route: R) -> None:
        if (route.method, route.pattern) in self._routes:
            raise ValueError(f"the route {route} exists twice")
        self._routes[route.method, route.pattern] = route
        if "{" in route.pattern:
            key = (route.method, _first_segment(route.pattern))
            candidates = self._patterns.setdefault(key, [])
            candidates.append((_compile(route.pattern), route))
            candidates.sort(key=lambda candidate: _precedence(candidate[1].pattern))

    def find(self, method: str, path: str) -> tuple[R, dict[str, str]] | None:
        """Return the route for a URL-encoded path without a version, and its variables."""
        if "{" not in path and (exact := self._routes.get((method, path))):
            return exact, {}
        for first in (_first_segment(path), ""):
            for regex, route in self._patterns.get((method, first), ()):
                if match := regex.fullmatch(path):
                    return route, {k: unquote(v) for k, v in match.groupdict().items()}
        return None


def _precedence(pattern: str) -> tuple[int, int]:
    """Sort patterns with more literal text first, then `{name}` before `{name*}`."""
    return -len(_VARIABLE.sub("", pattern)), pattern.count("*")


def _first_segment(path: str) -> str:
    first = path.lstrip("/").partition("/")[0]
    return "" if "{" in first else first


def _compile(pattern: str) -> re.Pattern[str]:
    regex, end = "", 0
    for match in _VARIABLE.finditer(pattern):
        regex += re.escape(pattern[end : match.start()])
        regex += f"(?P<{match[1]}>{'.+' if match[2] else '[^/]+'})"
        end = match.end()
    return re.compile(regex + re.escape(pattern[end:]), re.DOTALL)

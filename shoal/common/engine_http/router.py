"""Binds handlers to the routes that `shoal.model.api` declares."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial

from aiohttp import web
from msgspec.structs import asdict, replace

from shoal.common.engine_http.call import Call
from shoal.model.api.routes.route import ADMIN, Feature, Route, RouteIndex
from shoal.model.api.routes.table import ROUTES

Handler = Callable[[Call], Awaitable[web.StreamResponse]]
LoadFeature = Callable[[], Awaitable[Iterable[object]]]
"""Imports a feature and returns the objects that hold its handlers."""


class BoundRoute(Route, frozen=True, kw_only=True):
    """A route with its handler."""

    handler: Handler


def handles[Method: Callable[..., Awaitable[web.StreamResponse]]](
    *routes: Route, stream: bool = False
) -> Callable[[Method], Method]:
    """Mark a method as the handler of these routes, for `Router.bind_all`.

    With `stream`, the handler is cancelled when the client disconnects, even for a
    non-streaming route, such as one that is only forwarded.
    """

    def mark(method: Method) -> Method:
        vars(method)["routes"] = [replace(r, stream=True) if stream else r for r in routes]
        return method

    return mark


def handlers_of(*owners: object) -> Iterator[tuple[Route, Handler]]:
    """Yield the methods of these objects that are marked with `handles`, with their routes."""
    for owner in owners:
        for name, method in vars(type(owner)).items():
            for route in getattr(method, "routes", ()):
                yield route, getattr(owner, name)


class Router:
    """The routes of one server."""

    def __init__(self) -> None:
        self._routes: RouteIndex[BoundRoute] = RouteIndex()
        self._loaders: dict[Feature, LoadFeature] = {}
        self._loaded: dict[Feature, Mapping[Route, Handler]] = {}

    def __iter__(self) -> Iterator[BoundRoute]:
        return iter(self._routes)

    def bind(self, route: Route, handler: Handler) -> None:
        fields = asdict(route)
        fields["handler"] = _with_json_check(handler) if route.json else handler
        self._routes.add(BoundRoute(**fields))

    def bind_all(self, *owners: object) -> None:
        """Bind the methods of these objects that are marked with `handles`."""
        for route, handler in handlers_of(*owners):
            self.bind(route, handler)

    def bind_lazily(self, feature: Feature, load: LoadFeature) -> None:
        """Bind the routes of a feature that is imported at its first request."""
        self._loaders[feature] = load
        for route in ROUTES:
            if route.feature == feature:
                self.bind(route, partial(self._load_and_serve, feature, route))

    async def load(self, feature: Feature) -> Mapping[Route, Handler]:
        """Import a feature once, and return its handlers."""
        if feature not in self._loaded:
            owners = await self._loaders[feature]()
            self._loaded.setdefault(feature, dict(handlers_of(*owners)))
        return self._loaded[feature]

    async def _load_and_serve(
        self, feature: Feature, route: Route, call: Call
    ) -> web.StreamResponse:
        return await (await self.load(feature))[route](call)

    def add(self, method: str, pattern: str, handler: Handler, *, stream: bool = False) -> None:
        """Add a path outside the API, such as a forwarded prefix or a page."""
        self.bind(Route(method, pattern, ADMIN, stream=stream), handler)

    def find(self, method: str, path: str) -> tuple[BoundRoute, Mapping[str, str]] | None:
        """Return the route for a URL-encoded path without a version, and its variables."""
        return self._routes.find(method, path)


def _with_json_check(handler: Handler) -> Handler:
    async def serve(call: Call) -> web.StreamResponse:
        await call.keep_json()
        return await handler(call)

    return serve

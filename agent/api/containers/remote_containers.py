"""Forwards requests about containers and execs of other hosts to a manager.

A request for a container on this host is handled here. Any other is forwarded to this host's
manager, if there is one, which finds the right host. Requests that already came from a manager
are never forwarded.
"""

from collections.abc import Callable
from typing import override

from aiohttp import web

from agent.api.cluster import ClusterGateway
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Handler, Router
from shoal.model.api.routes.route import Route
from shoal.model.errors import NotFound

Find = Callable[[str], object]

_CONTAINER = ("/containers/{id}", "/containers/{id*}")
_EXEC = "/exec/{id}"


class ContainerRouter(Router):
    """A route table that forwards requests for containers and execs of other hosts.

    `find_container` and `find_exec` raise `NotFound` if this host does not have the object.
    """

    def __init__(self, find_container: Find, find_exec: Find, cluster: ClusterGateway) -> None:
        super().__init__()
        self._find_container = find_container
        self._find_exec = find_exec
        self._cluster = cluster

    @override
    def bind(self, route: Route, handler: Handler) -> None:
        if route.pattern.startswith(_CONTAINER):
            handler = self._or_forward(self._find_container, handler)
        elif route.pattern.startswith(_EXEC):
            handler = self._or_forward(self._find_exec, handler)
        super().bind(route, handler)

    def _or_forward(self, find: Find, handler: Handler) -> Handler:
        async def serve(call: Call) -> web.StreamResponse:
            try:
                find(call.parts["id"])
            except NotFound as not_found:
                return await self._cluster.forward(call, not_found)
            return await handler(call)

        return serve

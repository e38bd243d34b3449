"""The one way from the port for people to the API: checks each request against the role."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from manager.access.control import AccessControl
from manager.access.sessions import Principal
from manager.dashboard.upstream import Answer, Request, Upstream
from shoal.model.access.api import Role
from shoal.model.errors import PermissionDenied

_PASSED = ("accept", "content-type", "x-registry-", "x-docker-", "x-shoal-read")


class Gateway:
    """Sends requests in somebody's name."""

    def __init__(self, access: AccessControl, upstream: Upstream) -> None:
        self._access = access
        self._upstream = upstream

    @asynccontextmanager
    async def send(self, principal: Principal, request: Request) -> AsyncIterator[Answer]:
        if principal.role is not Role.ADMIN:
            raise PermissionDenied("this needs the role admin")
        headers = tuple(h for h in request.headers if h[0].lower().startswith(_PASSED))
        async with self._upstream.send(replace(request, headers=headers)) as answer:
            yield answer

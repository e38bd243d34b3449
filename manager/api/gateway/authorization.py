"""Authorizes each request on the user API port by role, and forwards it to the API."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import msgspec
from msgspec.structs import replace
from yarl import URL

from manager.access.control import AccessControl
from manager.access.sessions import Principal
from manager.api.backend import LOCAL_READ
from manager.api.gateway.app_request_checks import AppRequests
from manager.api.gateway.app_responses import confine
from manager.api.gateway.deployer_request_checks import RequestLimits, read_body
from manager.automation.review_apps.rights import apps_for_request
from shoal.common.aio.waiting import wait_for_event
from shoal.common.engine_http import body, versions
from shoal.common.engine_http.callers import CALLER, acting_as, encode_caller
from shoal.common.engine_http.client import Response
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.response_masking import (
    MaskedStream,
    masked,
    masked_volume_options,
)
from shoal.common.engine_http.unix_client import UnixClient
from shoal.model.access.api import Role
from shoal.model.access.records import AccessSettings, AppUser, EndedSession, OidcProvider, User
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.table import find_route
from shoal.model.errors import ErrorCode, PermissionDenied, Unauthenticated, Unavailable
from shoal.model.git.reviews import REVIEW_HEADER
from shoal.model.ingress.delivery import INGRESS_KEY_HEADER

_EXPIRY_CHECK_SECONDS = 60.0
_LAST_ANSWER_SECONDS = 0.5  # lets users who removed themselves get the response
_NEVER_PASSED = frozenset(
    {"host", "connection", "upgrade", "content-length", "transfer-encoding", "expect"}
    | {"authorization", "cookie", "accept-encoding", CALLER.lower(), HOP.lower()}
    | {INGRESS_KEY_HEADER.lower()}
)
_PASSED_FOR_ALL = (
    *("accept", "content-type", "user-agent", "sec-websocket-"),
    *("x-registry-", "x-docker-", "x-shoal-read", REVIEW_HEADER.lower()),
)


class Client(NamedTuple):
    """The sender of a request. `authenticate` returns the current principal, or raises."""

    authenticate: Callable[[], Principal]
    via: str
    address: str
    disconnect: Callable[[], None]


class Gateway:
    """Forwards requests on behalf of users, for as long as they keep their role and apps."""

    def __init__(
        self, access: AccessControl, upstream: UnixClient, limits: RequestLimits
    ) -> None:
        self._operations = access.operations
        self._upstream = upstream
        self._limits = limits
        self._app_requests = AppRequests(access, upstream)
        self._under_way: list[tuple[Client, Principal]] = []

    @asynccontextmanager
    async def send(self, client: Client, request: Request) -> AsyncIterator[Response]:
        principal, view = client.authenticate(), self._operations.memory
        path = versions.split_path(request.target.partition("?")[0])[1]
        route, parts = find_route(request.method, path)
        if request.method not in ("GET", "HEAD") or route.hijacks:
            # A partitioned manager would not know that a user was removed.
            await self._operations.barrier.wait()
            principal = client.authenticate()
        role = principal.role
        needed = (route.role_in_apps if principal.apps else None) or route.role
        if not role.includes(needed):
            raise PermissionDenied(
                f"{request.method} {path} needs the role {needed}, not {role}"
            ).with_code(ErrorCode.NEEDS_ADMIN if needed is Role.ADMIN else "")
        review = next((v for k, v in request.headers if k.lower() == REVIEW_HEADER.lower()), "")
        apps = apps_for_request(view, principal.apps, route, parts.get("app", ""), review)
        caller = replace(principal, apps=apps).caller(client.via, client.address)
        name = parts.get("id") or parts.get("name", "")
        with acting_as(caller):
            if principal.apps:
                request, name = await self._app_requests.checked(route, request, parts)
            if role is not Role.ADMIN:
                request = await self._limited(route, request, name)
        if request.upgrade:
            request = replace(request, body=await read_body(request))
        headers = [
            header for header in request.headers if header[0].lower() not in _NEVER_PASSED
        ]
        headers.append((CALLER, encode_caller(caller)))
        if client.via == "dashboard" and request.method == "GET":
            headers.append((LOCAL_READ, "local"))  # the page warns when that may be stale
        if not _still_has(client, principal):  # the checks and the body take time
            raise Unauthenticated("your rights have changed: try again")
        self._under_way.append((client, principal))
        try:
            async with self._upstream.send(replace(request, headers=tuple(headers))) as answer:
                if principal.apps:
                    confine(view, apps, route, answer)
                _restrict_to_role(role, route, answer)
                yield answer
        finally:
            self._under_way.remove((client, principal))

    async def end_revoked(self) -> None:
        """Close the streams and shells of users who lose access, until cancelled."""
        kinds = (AccessSettings, User, AppUser, OidcProvider, EndedSession)
        with self._operations.memory.woken_by(*kinds) as changed:
            while True:
                await wait_for_event(changed, _EXPIRY_CHECK_SECONDS)
                changed.clear()
                await asyncio.sleep(_LAST_ANSWER_SECONDS)
                for client, principal in self._under_way:
                    if not _still_has(client, principal):
                        client.disconnect()

    async def _limited(self, route: Route, request: Request, name: str) -> Request:
        if "=" in URL(request.target, encoded=True).query.get("ps_args", ""):
            raise PermissionDenied("ps_args: only admins may rename columns")
        request = replace(
            request,
            headers=tuple(
                h for h in request.headers if h[0].lower().startswith(_PASSED_FOR_ALL)
            ),
            body=b"" if request.method in ("GET", "HEAD") else request.body,
            upgrade=request.upgrade if route.hijacks else "",
        )
        if route.hijacks:
            data = await asyncio.to_thread(_checked_json, await read_body(request))
            request = replace(request, body=data)
        if route.check is None:
            return request
        return await self._limits.checked(route.check, request, name)


def _checked_json(data: bytes) -> bytes:
    """Re-encode an HTTP upgrade's JSON body, to prevent request smuggling."""
    return msgspec.json.encode(body.parse(data)) if data.strip() else b""


def _still_has(client: Client, rights: Principal) -> bool:
    try:
        now = client.authenticate()
    except Unauthenticated:
        return False
    return now.role.includes(rights.role) and now.apps == rights.apps


def _restrict_to_role(role: Role, route: Route, answer: Response) -> None:
    if role is not Role.ADMIN and not route.hijacks:
        answer.hijacked = None
    if not role.includes(route.unmasked_for):
        stream = MaskedStream(masked)
    elif role is route.unmasked_for is Role.DEPLOYER and route.role is Role.VIEWER:
        stream = MaskedStream(masked_volume_options)  # for mounts in specs and containers
    else:
        return
    answer.headers = {k: v for k, v in answer.headers.items() if k != "content-length"}
    answer.body = _masked(answer.body, stream)


async def _masked(chunks: AsyncIterator[bytes], stream: MaskedStream) -> AsyncIterator[bytes]:
    """Mask secrets in a response stream, in a thread because objects can be large."""
    try:
        async for chunk in chunks:
            if part := await asyncio.to_thread(stream.feed, chunk):
                yield part
        if rest := await asyncio.to_thread(stream.end):
            yield rest
    except ValueError as error:
        raise Unavailable(f"the response cannot be masked: {error}") from error

"""The routes below `/auth/`: every sign-in method returns a session token."""

import ipaddress
import math

import msgspec
import structlog
from aiohttp import web
from yarl import URL

from manager.access.control import AccessControl
from manager.access.oidc import Oidc
from manager.access.sessions import Principal
from manager.access.users import user_name
from manager.api.gateway.browser_security import own_origin
from manager.api.gateway.connections import Connections
from shoal.common.aio.rate_limit import Rate, RateLimit
from shoal.common.clock import monotonic
from shoal.common.engine_http import body
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import OIDC_CALLBACK_PATH, UserRequest
from shoal.model.access.audit import Caller
from shoal.model.access.records import User
from shoal.model.errors import InvalidArgument, PermissionDenied, Throttled, Unauthenticated

_log = structlog.get_logger(__name__)

_MAX_BYTES = 16 << 10
# The per-address limit is below the per-name limit, so one address cannot lock a user out.
_PER_NAME_AND_ADDRESS = Rate(burst=5, per_second=1 / 30)
_PER_ADDRESS = Rate(burst=30, per_second=1 / 2)
_PER_NAME = Rate(burst=30, per_second=1 / 10)
# Logins, logouts and new passwords are audited; this keeps them from flooding the log.
_SESSIONS_PER_NAME = Rate(burst=100, per_second=1 / 60)


class _Login(msgspec.Struct, frozen=True, rename="camel"):
    """A sign-in request. `code` comes from a sign-in link or, with `ticket`, from OIDC."""

    name: str = ""
    password: str = ""
    new_password: str = ""
    certificate: bool = False
    code: str = ""
    state: str = ""
    ticket: str = ""


def bearer_token(call: Call) -> str:
    """Return the token of the `Authorization` header; empty without one."""
    scheme, _, token = call.request.headers.get("Authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


class LoginHandlers:
    """The sign-in handlers. Each manager counts failed attempts separately."""

    def __init__(self, access: AccessControl, connections: Connections) -> None:
        self._access = access
        self._sessions = access.sessions
        self._connections = connections
        self._pairs = RateLimit(_PER_NAME_AND_ADDRESS)
        self._addresses = RateLimit(_PER_ADDRESS)
        self._started = RateLimit(_SESSIONS_PER_NAME)
        self._names = RateLimit(_PER_NAME)

    async def methods(self, call: Call) -> web.StreamResponse:
        shown = self._connections.peer(call).certificate is not None
        return call.json({"oidc": self._access.provider() is not None, "certificate": shown})

    async def log_in(self, call: Call) -> web.StreamResponse:
        peer = self._connections.peer(call)
        try:
            principal = await self._authenticate(call, await _read_login(call))
        except Unauthenticated as error:
            _log.info("login refused", peer=peer.address, reason=str(error))
            raise
        if principal.source:
            self._take(self._started, principal.name)
        with acting_as(self._caller(call, principal)):
            await self._access.operations.writer.record("user", "login", principal.name)
        return self._start(call, principal)

    async def session(self, call: Call) -> web.StreamResponse:
        return call.json(self._describe(bearer_token(call)))

    async def log_out(self, call: Call) -> web.StreamResponse:
        session = self._sessions.check(bearer_token(call))
        with acting_as(self._caller(call, session.principal)):
            await self._sessions.end(session)
        return call.empty()

    async def change_password(self, call: Call) -> web.StreamResponse:
        """Change the caller's password and start a new session, ending all others."""
        principal = self._sessions.check(bearer_token(call)).principal
        name = principal.name
        login = await _read_login(call)
        if not login.new_password:
            raise InvalidArgument("the new password is missing", field="newPassword")
        try:
            await self._check_password(call, name, login.password)
        except Unauthenticated as error:
            raise PermissionDenied("the current password is wrong") from error
        self._take(self._started, name)
        with acting_as(self._caller(call, principal)):
            await self._access.users.update(name, UserRequest(password=login.new_password))
        return self._start(call, Principal.of(self._access.users.named(name)))

    async def start_oidc(self, call: Call) -> web.StreamResponse:
        self._take(self._addresses, self._network(call))
        url, ticket = await Oidc(self._access).start(own_origin(call) + OIDC_CALLBACK_PATH)
        return call.json({"url": url, "ticket": ticket})

    async def oidc_callback(self, call: Call) -> web.StreamResponse:
        """Redirect the OIDC provider's callback to the dashboard's sign-in page."""
        query = {name: call.text(name) for name in ("code", "state", "error")}
        location = f"/#/login?{URL.build(query=query).raw_query_string}"
        return web.Response(status=303, headers={"Location": location})

    async def _authenticate(self, call: Call, login: _Login) -> Principal:
        if login.ticket:
            self._take(self._addresses, self._network(call))
            return await Oidc(self._access).finish(login.ticket, login.state, login.code)
        if login.code:
            return await self._access.domain.redeem(login.code)
        if login.certificate:
            shown = self._connections.peer(call).certificate
            return Principal.of(self._access.users.with_certificate(shown))
        return Principal.of(await self._check_password(call, login.name, login.password))

    async def _check_password(self, call: Call, name: str, password: str) -> User:
        network, name = self._network(call), user_name(name)[:100]
        limits = {self._addresses: network, self._pairs: f"{network} {name}", self._names: name}
        for limit, key in limits.items():
            self._take(limit, key)
        user = await self._access.users.with_password(name, password)
        for limit, key in limits.items():
            limit.give_back(key)
        return user

    def _caller(self, call: Call, principal: Principal) -> Caller:
        return principal.caller("dashboard", self._connections.peer(call).address)

    def _take(self, limit: RateLimit, key: str) -> None:
        if wait := math.ceil(limit.take(key, monotonic())):
            raise Throttled(f"too many attempts: try again in {wait} s", retry_after=wait)

    def _network(self, call: Call) -> str:
        """Return the client's rate limit key: its IPv4 address or IPv6 /64."""
        address = self._connections.peer(call).address.partition("%")[0]
        return (
            str(ipaddress.ip_interface(f"{address}/64").network) if ":" in address else address
        )

    def _start(self, call: Call, principal: Principal) -> web.StreamResponse:
        token = self._sessions.start(principal)
        return call.json({"token": token, **self._describe(token)})

    def _describe(self, token: str) -> dict[str, object]:
        session = self._sessions.check(token)
        principal = session.principal
        source = self._access.operations.memory.find(principal.source)
        return {
            "name": principal.name,
            "role": principal.role,
            "apps": principal.apps,
            "expires": session.expires,
            "hasPassword": isinstance(source, User) and bool(source.sealed_password_hash),
        }


async def _read_login(call: Call) -> _Login:
    body.check_content_type(call.request.headers.get("Content-Type", ""))
    return body.decode(await call.raw_body(_MAX_BYTES), _Login)

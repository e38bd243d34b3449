"""Access control state shared by a manager's API and its user API port."""

import asyncio
import contextlib
import socket

from msgspec.structs import asdict, replace

from manager.access.app_images import ImageRights
from manager.access.dashboard_domain import OwnDomain
from manager.access.sessions import Principal, Sessions
from manager.access.settings import Settings, fingerprint
from manager.access.tokens import Tokens
from manager.access.users import Users
from manager.agents.node_queries import AskAgent
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.domain_ownership import dashboard_domain
from manager.ingress.traefik_service import proxy_service
from shoal.common.clock import Clock
from shoal.common.host.ports import is_free, port_owner
from shoal.model.access.api import (
    AccessStatus,
    AddedUser,
    DashboardRequest,
    Invitation,
    OidcSettings,
    Role,
)
from shoal.model.access.audit import Caller
from shoal.model.access.records import SETTINGS_NAME, OidcEmailTrust, OidcProvider
from shoal.model.errors import InvalidArgument, Unavailable

_LISTEN_SECONDS = 10.0


def describe_taken(port: int) -> str:
    """Name the process that uses the port. Slow: it scans all processes."""
    return (
        f"port {port}/tcp is taken by {port_owner(port)}: stop that process, or choose"
        " another port with `shoal dashboard --port`"
    )


def _check_free(port: int) -> None:
    if not is_free(port, socket.SOCK_STREAM):
        raise InvalidArgument(describe_taken(port), field="port")


class ListenerState:
    """Where this manager listens, or why it cannot; the gateway's `listener` reports it."""

    def __init__(self) -> None:
        self.host = ""
        self.port: int | None = None
        self.error = ""
        self.refused_port: int | None = None
        self._reported = asyncio.Event()

    def report(self, host: str, port: int | None) -> None:
        self.host, self.port, self.error, self.refused_port = host, port, "", None
        self._reported.set()

    def report_refusal(self, host: str, port: int, error: str) -> None:
        self.host, self.port, self.error, self.refused_port = host, None, error, port
        self._reported.set()

    async def wait_for(self, port: int) -> None:
        """Wait until the port is open; raise if the next attempt to open it fails."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LISTEN_SECONDS):
                while self.port != port:
                    self._reported.clear()
                    await self._reported.wait()
                    if self.error:
                        break
        if self.port != port:
            raise Unavailable(self.error or f"port {port} is not open yet: try again")


class AccessControl:
    """Settings, users and sessions of one manager."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, ask_agent: AskAgent
    ) -> None:
        self.operations = operations
        self.clock = clock
        self.settings = Settings(operations, clock)
        self.users = Users(operations, self.settings, clock)
        self.tokens = Tokens(operations, self.settings, self.users, clock)
        self.images = ImageRights(operations, clock, ask_agent)
        self.sessions = Sessions(operations, self.settings, clock)
        self.domain = OwnDomain(operations, self.sessions, clock)
        self.listener = ListenerState()

    def provider(self) -> OidcProvider | None:
        return self.operations.memory.keyed(OidcProvider, SETTINGS_NAME)

    def email_trust(self) -> OidcEmailTrust | None:
        return self.operations.memory.keyed(OidcEmailTrust, SETTINGS_NAME)

    def oidc_settings(self, provider: OidcProvider) -> OidcSettings:
        trust = self.email_trust()
        is_trusted = trust is not None and trust.stamp == provider.stamp
        return OidcSettings(**asdict(provider.spec), trust_email=is_trusted)

    def status(self) -> AccessStatus:
        settings, provider = self.settings.get(), self.provider()
        return AccessStatus(
            dashboard=settings.dashboard,
            listening=self.listener.port is not None,
            error=self.listener.error,
            port=settings.port,
            addresses=self.settings.addresses(),
            ca=settings.ca,
            users=self.users.statuses(),
            oidc=None if provider is None else self.oidc_settings(provider),
        )

    async def with_port_open(self, added: AddedUser) -> AddedUser:
        """Wait for the user API port if a new user has a certificate; warn on failure."""
        if not added.certificate:
            return added
        return replace(added, warning=await self.port_warning(added.port))

    async def port_warning(self, port: int) -> str:
        """Wait for the user API port; return why it is closed, or an empty string."""
        try:
            await self.listener.wait_for(port)
        except Unavailable as error:
            return str(error)
        return ""

    async def invite(self, request: DashboardRequest, caller: Caller) -> Invitation:
        """Enable the dashboard and return a sign-in code once this manager serves it."""
        if request.port is not None and not 0 < request.port < 65536:
            raise InvalidArgument(f"{request.port} is not a port from 1 to 65535", field="port")
        if request.port and request.port != self.settings.get().port:
            # otherwise the user could be locked out
            await asyncio.to_thread(_check_free, request.port)
        invited = self._invited(request.user, caller)
        await self.settings.change(
            lambda old: replace(old, dashboard=True, port=request.port or old.port),
            request.address,
        )
        await self.listener.wait_for(self.settings.get().port)
        settings, view = self.settings.get(), self.operations.memory
        domain = dashboard_domain(view) if request.for_domain and proxy_service(view) else ""
        return Invitation(
            code=await self.domain.new_code(invited)
            if domain
            else self.sessions.new_code(invited),
            domain=domain,
            fingerprint=fingerprint(settings.certificate),
            addresses=self.settings.addresses(),
            port=settings.port,
        )

    def _invited(self, user: str, caller: Caller) -> Principal:
        """Return the identity that a sign-in code grants: `user`, or else the caller's."""
        if user:
            return Principal.of(self.users.named(user))
        if caller.via == "dashboard":
            raise InvalidArgument(
                "you are already signed in: specify the user to sign in as", field="user"
            )
        if caller.role:
            return Principal.of(self.users.named(caller.name))
        return Principal(str(caller), Role.ADMIN)

    async def switch_off(self) -> None:
        """Disable the dashboard, which ends all sessions."""
        await self.operations.barrier.wait()
        if self.settings.get().dashboard:
            stamp = self.operations.ids.new()
            await self.settings.change(lambda old: replace(old, dashboard=False, stamp=stamp))

"""The dashboard's own domain: its record, and the sign-in links that work there."""

import hashlib
import hmac

from msgspec import Struct
from msgspec.structs import replace

from manager.access.sessions import Principal, Session, Sessions, used_link
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.domain_ownership import host_owners, routed_services
from manager.ingress.front_proxies import front_proxies
from manager.state.keyed_changes import insert, put
from shoal.common.clock import Clock
from shoal.common.random_values import random_bytes
from shoal.model.access.records import SETTINGS_NAME, DashboardDomain, SignInLink
from shoal.model.changes import Delete, Group
from shoal.model.errors import Conflict, InvalidArgument
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ingress.domain_label import parse_pasted_route
from shoal.model.ingress.front_proxies import visitor_in

_PRUNED_LINKS = 20


class OwnDomain:
    """Sets and removes the dashboard's domain."""

    def __init__(self, operations: ClusterOperations, sessions: Sessions, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._sessions = sessions
        self._clock = clock

    def _record(self) -> DashboardDomain | None:
        return self._memory.keyed(DashboardDomain, SETTINGS_NAME)

    def checked(self, text: str) -> str:
        """Return the domain that a user typed, or raise if the dashboard cannot have it."""
        try:
            route = parse_pasted_route(text)
        except ValueError as error:
            raise InvalidArgument(str(error), field="Domain") from error
        if route.path or route.port or "*" in route.host or is_ip_address(route.host):
            raise InvalidArgument(
                "the dashboard needs a whole domain, such as shoal.example.com: no path, port,"
                " wildcard or IP address",
                field="Domain",
            )
        owner = host_owners(routed_services(self._memory)).get(route.host)
        if owner is not None:
            raise Conflict(
                f"domain {route.host} belongs to service {owner.name}: remove it there first,"
                " or choose another"
            )
        return route.host

    async def set(self, text: str) -> None:
        def decide() -> tuple[Group, None]:
            domain, present, now = self.checked(text), self._record(), self._clock.now()
            if present is not None and present.domain == domain:
                return Group(()), None
            identity = DashboardDomain.id_for(SETTINGS_NAME)
            key = self._operations.sealer.seal(random_bytes(32).hex().encode(), identity)
            new = DashboardDomain(id=identity, created_at=now, domain=domain, sealed_key=key)
            record = replace(present, domain=domain) if present else new
            return Group((put(self._memory, record),), "dashboard's domain set"), None

        await self._operations.writer.write(decide)

    async def remove(self) -> None:
        def decide() -> tuple[Group, None]:
            records = (self._record(), *self._memory.all_keyed(SignInLink)[:_PRUNED_LINKS])
            changes = tuple(Delete(record) for record in records if record is not None)
            return Group(changes, "dashboard's domain removed"), None

        await self._operations.writer.write(decide)

    def is_ingress_key(self, given: str) -> bool:
        """Whether this is the key that the ingress sends with the domain's requests."""
        if not given or (record := self._record()) is None:
            return False
        key = self._operations.sealer.open(record.sealed_key, record.id)
        return hmac.compare_digest(key, given.encode(errors="replace"))

    def visitor(self, forwarded_for: str) -> str | None:
        """Return the IP address of the visitor whose request the ingress has passed on."""
        return visitor_in(forwarded_for, front_proxies(self._memory).trusted)

    async def new_code(self, principal: Principal) -> str:
        """Return a sign-in code that works on any manager, unlike those of `Sessions`."""
        code, session = random_bytes(16).hex(), self._sessions.invited(principal)
        link = SignInLink(
            id=SignInLink.id_for(_digest(code)),
            expires=session.expires,
            sealed_session=self._sessions.seal(_Invited(session)),
        )

        def decide() -> tuple[Group, None]:
            now = self._clock.now()
            old = [other for other in self._memory.all_keyed(SignInLink) if other.expires < now]
            return Group((insert(link), *map(Delete, old[:_PRUNED_LINKS])), "link made"), None

        await self._operations.writer.write(decide)
        return code

    async def redeem(self, code: str) -> Principal:
        """Return the identity that a code of either kind grants, once."""
        if self._memory.keyed(SignInLink, _digest(code)) is None:
            return self._sessions.redeem(code)

        def decide() -> tuple[Group, SignInLink]:
            if (link := self._memory.keyed(SignInLink, _digest(code))) is None:
                raise used_link()
            return Group((Delete(link),), "link used"), link

        link = await self._operations.writer.write(decide)
        return self._sessions.accept(
            self._sessions.unseal(link.sealed_session, _Invited).session
        )


class _Invited(Struct, frozen=True):
    """Sealed under its own name, so that the stored text is not a session token."""

    session: Session


def _digest(code: str) -> str:
    return hashlib.sha256(code.encode(errors="replace")).hexdigest()

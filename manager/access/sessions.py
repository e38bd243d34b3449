"""Sessions of the dashboard, and the one-time codes that start them.

A token is the session itself, sealed with the cluster's data key, so every manager accepts it
and sign-in works without a quorum. Revocations are in the store.
"""

import base64
from datetime import datetime, timedelta

import msgspec
from msgspec.structs import replace

from manager.access.settings import Settings
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import insert
from shoal.common.clock import Clock
from shoal.common.random_values import random_bytes
from shoal.model.access.api import CODE_MINUTES, Role
from shoal.model.access.audit import Caller, CallerKind, role_text
from shoal.model.access.records import EndedSession, OidcProvider, User, apps_of
from shoal.model.changes import Delete, Group
from shoal.model.errors import Internal, Unauthenticated

LIFETIME = timedelta(hours=12)
_ENDED = "the session has ended: log in again"


class Principal(msgspec.Struct, frozen=True):
    """An authenticated identity.

    Attributes:
        source: the ID of the user or OIDC provider; the identity is valid while that object's
            stamp equals `stamp`. Empty for a caller on a manager's socket.
    """

    name: str
    role: Role
    source: str = ""
    stamp: str = ""
    apps: tuple[str, ...] = ()

    @classmethod
    def of(cls, user: User) -> Principal:
        return cls(user.name, user.role, user.id, user.stamp, apps_of(user))

    def caller(self, via: str, address: str) -> Caller:
        role = role_text(self.role, self.apps)
        return Caller(
            kind=CallerKind.PERSON, name=self.name, via=via, origin=address, role=role
        )


class Session(msgspec.Struct, frozen=True):
    """The content of a session token; valid while `stamp` matches the access settings."""

    id: str
    principal: Principal
    stamp: str
    expires: datetime


def used_link() -> Unauthenticated:
    return Unauthenticated(
        "this sign-in link was used already, has expired or is for another manager:"
        " `shoal dashboard` prints a new one"
    )


class Sessions:
    """Starts, checks and ends sessions. A code is valid only on the manager that issued it."""

    def __init__(self, operations: ClusterOperations, settings: Settings, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._settings = settings
        self._clock = clock
        self._codes: dict[str, Session] = {}

    def new_code(self, principal: Principal) -> str:
        now, code = self._clock.now(), random_bytes(16).hex()
        self._codes = {
            key: session for key, session in self._codes.items() if now < session.expires
        }
        self._codes[code] = self.invited(principal)
        return code

    def invited(self, principal: Principal) -> Session:
        """Return what a sign-in code stands for."""
        return self._new(principal, timedelta(minutes=CODE_MINUTES))

    def redeem(self, code: str) -> Principal:
        return self.accept(self._codes.pop(code, None))

    def accept(self, invited: Session | None) -> Principal:
        if invited is None or invited.expires <= self._clock.now():
            raise used_link()
        return self._current(invited).principal

    def start(self, principal: Principal) -> str:
        return self.seal(self._new(principal, LIFETIME))

    def check(self, token: str) -> Session:
        """Return a token's session, with its user's current role."""
        return self._current(self.unseal(token, Session))

    async def end(self, session: Session) -> None:
        def decide() -> tuple[Group, None]:
            if self._memory.keyed(EndedSession, session.id) is not None:
                return Group(()), None
            now = self._clock.now()
            old = [
                record
                for record in self._memory.all_keyed(EndedSession)
                if record.expires < now
            ]
            ended = EndedSession(id=EndedSession.id_for(session.id), expires=session.expires)
            return Group((insert(ended), *map(Delete, old[:20])), "logged out"), None

        await self._operations.writer.write(decide)

    def seal(self, value: msgspec.Struct) -> str:
        """Encrypt a value into a token that a browser can neither read nor change."""
        sealed = self._operations.sealer.seal(msgspec.json.encode(value), type(value).__name__)
        return base64.urlsafe_b64encode(sealed).decode()

    def unseal[T: msgspec.Struct](self, text: str, kind: type[T]) -> T:
        try:
            sealed = base64.b64decode(text, b"-_", ignorechars=b"")
            plain = self._operations.sealer.open(sealed, kind.__name__)
        except (ValueError, Internal) as error:
            raise Unauthenticated("there is no valid session: log in") from error
        return msgspec.json.decode(plain, type=kind)

    def _new(self, principal: Principal, lifetime: timedelta) -> Session:
        stamp, expires = self._settings.get().stamp, self._clock.now() + lifetime
        return Session(self._operations.ids.new(), principal, stamp, expires)

    def _current(self, session: Session) -> Session:
        if (
            session.expires <= self._clock.now()
            or session.stamp != self._settings.get().stamp
            or self._memory.keyed(EndedSession, session.id) is not None
        ):
            raise Unauthenticated(_ENDED)
        principal = session.principal
        if not principal.source:
            return session
        match self._memory.find(principal.source):
            case User(stamp=principal.stamp) as user:
                return replace(session, principal=Principal.of(user))
            case OidcProvider(stamp=principal.stamp):
                return session
            case _:
                raise Unauthenticated(_ENDED)

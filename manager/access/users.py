"""Adds, changes and removes users, and finds them by their credentials."""

import hashlib
import re
from collections.abc import Callable, Iterable
from datetime import timedelta

from msgspec.structs import replace

from manager.access.passwords import Passwords
from manager.access.settings import Settings, all_users, fingerprint
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import put
from shoal.common.clock import Clock
from shoal.model.access.api import AddedUser, Role, UserRequest, UserStatus
from shoal.model.access.records import AccessSettings, AppUser, User, apps_of, is_token
from shoal.model.changes import Delete, Group
from shoal.model.errors import AlreadyExists, InvalidArgument, NotFound, Unauthenticated
from shoal.model.git.reviews import SCOPE_SUFFIX

_NAME = re.compile(r"[a-z0-9][a-z0-9_.@+-]{0,63}")
_APP = re.compile(r"[a-zA-Z0-9][\w.-]{0,49}", re.ASCII)
_MAX_DAYS = 3650
_MAX_APPS = 50


def user_name(typed: str) -> str:
    """Normalize a typed user name; phones capitalize it and add a space."""
    return typed.strip().lower()


def new_name(typed: str) -> str:
    """Return the valid name of a new user or token."""
    if not _NAME.fullmatch(name := user_name(typed)):
        raise InvalidArgument(
            f"the name {typed!r} must be 1 to 64 of a-z, 0-9 and _.@+-, and begin"
            " with a letter or a digit",
            field="name",
        )
    return name


def lifetime_of(days: int) -> timedelta:
    if not 1 <= days <= _MAX_DAYS:
        raise InvalidArgument(f"days must be from 1 to {_MAX_DAYS}", field="days")
    return timedelta(days)


def valid_apps(typed: Iterable[str], role: Role) -> tuple[str, ...]:
    """Return the apps to limit a user to, sorted. They need not exist yet."""
    apps = tuple(sorted({app.strip() for app in typed}))
    if len(apps) > _MAX_APPS:
        raise InvalidArgument(
            f"a user can be limited to at most {_MAX_APPS} apps", field="Apps"
        )
    for app in apps:
        if not _APP.fullmatch(app.removesuffix(SCOPE_SUFFIX)):
            raise InvalidArgument(
                f"{app[:80]!r} is not an app's name: give up to 50 letters, digits and _.-,"
                " without wildcards, and each app separately",
                field="Apps",
            )
    if apps and role is Role.ADMIN:
        raise InvalidArgument(
            "an admin cannot be limited to apps: choose the role deployer or viewer, or lift"
            " the limit with --all-apps",
            field="Apps",
        )
    return apps


class Users:
    """The users of a cluster."""

    def __init__(self, operations: ClusterOperations, settings: Settings, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._settings = settings
        self._clock = clock
        self._passwords = Passwords()

    def statuses(self) -> tuple[UserStatus, ...]:
        return tuple(
            UserStatus(
                name=user.name,
                role=user.role,
                has_password=bool(user.sealed_password_hash),
                certificate_expires=user.certificate_expires,
                created=user.created_at,
                apps=apps_of(user),
            )
            for user in sorted(all_users(self._memory), key=lambda user: user.name)
            if not is_token(user)
        )

    def find(self, name: str) -> User | None:
        """Return the user or token with this name; they share one set of names."""
        name = user_name(name)
        return self._memory.keyed(AppUser, name) or self._memory.keyed(User, name)

    def check_free(self, name: str) -> None:
        if (found := self.find(name)) is None:
            return
        if is_token(found):
            raise AlreadyExists(f"token {name} already exists: choose another name")
        raise AlreadyExists(
            f"user {name} already exists: use `shoal access update` to change it"
        )

    def named(self, name: str) -> User:
        user = self.find(name)
        if user is None:
            raise NotFound(f"user {name} not found: `shoal access ls` lists them")
        if is_token(user):
            raise NotFound(f"{name} is a token, not a user: see `shoal token --help`")
        return user

    def with_certificate(self, der: bytes | None) -> User:
        """Return the user who owns a TLS-verified client certificate."""
        if der is None:
            raise Unauthenticated("this needs a client certificate from `shoal access add`")
        shown, now = hashlib.sha256(der).digest().hex(":").upper(), self._clock.now()
        for user in all_users(self._memory):
            if user.fingerprint == shown and now < (user.certificate_expires or now):
                return user
        raise Unauthenticated(
            "this client certificate was revoked or has expired: ask an admin for a new one"
        )

    async def with_password(self, name: str, password: str) -> User:
        user, hashed = self.find(name), b""
        if user is not None and user.sealed_password_hash:
            hashed = self._operations.sealer.open(user.sealed_password_hash, user.id)
        if not await self._passwords.matches(password, hashed) or user is None:
            raise Unauthenticated("wrong user name or password")
        return user

    async def add(self, request: UserRequest) -> AddedUser:
        name = new_name(request.name)
        if not request.password and not request.csr:
            raise InvalidArgument("a user needs a password or a certificate", field="password")

        def new() -> User:
            self.check_free(name)
            now = self._clock.now()
            return User(id=User.id_for(name), name=name, role=Role.VIEWER, created_at=now)

        return await self._write(new, request)

    async def update(self, name: str, request: UserRequest) -> AddedUser:
        """Update a user; changing credentials ends the user's sessions."""
        return await self._write(lambda: self.named(name), request)

    async def remove(self, name: str) -> None:
        await self._operations.writer.write(
            lambda: (Group((Delete(self.named(name)),), "user removed"), None)
        )

    def with_new_certificate[U: User](
        self, user: U, csr: str, settings: AccessSettings, life: timedelta
    ) -> tuple[U, str]:
        """Return the user with a new certificate, which replaces the last one, and its PEM."""
        now = self._clock.now()
        pem = self._settings.authority(settings).sign_user(csr, user.name, now, life).decode()
        return replace(user, fingerprint=fingerprint(pem), certificate_expires=now + life), pem

    async def _write(self, find: Callable[[], User], request: UserRequest) -> AddedUser:
        life = lifetime_of(request.days)
        hashed = await self._passwords.hash(request.password) if request.password else b""

        def decide() -> tuple[Group, AddedUser]:
            before, certificate = find(), ""
            settings = self._settings.completed(request.address)
            role = request.role or before.role
            apps = valid_apps(apps_of(before) if request.apps is None else request.apps, role)
            user = replace(
                self._with_apps(before, apps), role=role, updated_at=self._clock.now()
            )
            if hashed or request.csr or user.id != before.id:
                user = replace(user, stamp=self._operations.ids.new())
            if hashed:
                sealed = self._operations.sealer.seal(hashed, user.id)
                user = replace(user, sealed_password_hash=sealed)
            if request.csr:
                user, certificate = self.with_new_certificate(user, request.csr, settings, life)
            changes = [put(self._memory, user)]
            changes += [Delete(before)] if before.guard and user.id != before.id else []
            return Group(
                (*changes, *self._settings.changes(settings)), "user saved"
            ), AddedUser(
                name=user.name,
                role=user.role,
                apps=apps,
                certificate=certificate,
                ca=settings.ca,
                addresses=self._settings.addresses(prefer_public=True),
                port=settings.port,
            )

        return await self._operations.writer.write(decide)

    def _with_apps(self, user: User, apps: tuple[str, ...]) -> User:
        """Return the user limited to `apps`; adding or lifting the limit changes the table."""
        if isinstance(user, AppUser) == bool(apps):
            return replace(user, apps=apps) if isinstance(user, AppUser) else user
        moved = (
            AppUser(id=AppUser.id_for(user.name), name=user.name, role=user.role, apps=apps)
            if apps
            else User(id=User.id_for(user.name), name=user.name, role=user.role)
        )
        sealer, sealed = self._operations.sealer, user.sealed_password_hash
        return replace(
            moved,
            created_at=user.created_at,
            sealed_password_hash=sealed and sealer.seal(sealer.open(sealed, user.id), moved.id),
            fingerprint=user.fingerprint,
            certificate_expires=user.certificate_expires,
        )

"""Adds, changes and removes users, and finds them by their credentials."""

import hashlib
import re
from collections.abc import Callable
from datetime import timedelta

from msgspec.structs import replace

from manager.access.passwords import Passwords
from manager.access.settings import Settings, fingerprint
from manager.control.operations import Operations
from shoal.common.clock import Clock
from shoal.model.access.api import AddedUser, Role, UserRequest, UserStatus
from shoal.model.access.records import User
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.errors import AlreadyExists, InvalidArgument, NotFound, Unauthenticated

_NAME = re.compile(r"[a-z0-9][a-z0-9_.@+-]{0,63}")
_MAX_DAYS = 3650


def user_name(typed: str) -> str:
    """Normalize a typed user name; phones capitalize it and add a space."""
    return typed.strip().lower()


class Users:
    """The users of a cluster."""

    def __init__(self, operations: Operations, settings: Settings, clock: Clock) -> None:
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
            )
            for user in sorted(self._memory.all_keyed(User), key=lambda user: user.name)
        )

    def named(self, name: str) -> User:
        user = self._memory.keyed(User, user_name(name))
        if user is None:
            raise NotFound(f"user {name} not found: `shoal access ls` lists them")
        return user

    def with_certificate(self, der: bytes | None) -> User:
        """Return the user who owns a TLS-verified client certificate."""
        if der is None:
            raise Unauthenticated("this needs a client certificate from `shoal access add`")
        shown, now = hashlib.sha256(der).digest().hex(":").upper(), self._clock.now()
        for user in self._memory.all_keyed(User):
            if user.fingerprint == shown and now < (user.certificate_expires or now):
                return user
        raise Unauthenticated(
            "this client certificate was revoked or has expired: ask an admin for a new one"
        )

    async def with_password(self, name: str, password: str) -> User:
        user, hashed = self._memory.keyed(User, user_name(name)), b""
        if user is not None and user.sealed_password_hash:
            hashed = self._operations.sealer.open(user.sealed_password_hash, user.id)
        if not await self._passwords.matches(password, hashed) or user is None:
            raise Unauthenticated("wrong user name or password")
        return user

    async def add(self, request: UserRequest) -> AddedUser:
        name = user_name(request.name)
        if not _NAME.fullmatch(name):
            raise InvalidArgument(
                f"the name {request.name!r} must be 1 to 64 of a-z, 0-9 and _.@+-, and begin"
                " with a letter or a digit",
                field="name",
            )
        if not request.password and not request.csr:
            raise InvalidArgument("a user needs a password or a certificate", field="password")

        def new() -> User:
            if self._memory.keyed(User, name) is not None:
                raise AlreadyExists(
                    f"user {name} already exists: use `shoal access update` to change it"
                )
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

    async def _write(self, find: Callable[[], User], request: UserRequest) -> AddedUser:
        if not 1 <= request.days <= _MAX_DAYS:
            raise InvalidArgument(f"days must be from 1 to {_MAX_DAYS}", field="days")
        hashed = await self._passwords.hash(request.password) if request.password else b""

        def decide() -> tuple[Group, AddedUser]:
            user, now, certificate = find(), self._clock.now(), ""
            settings = self._settings.completed(request.address)
            user = replace(user, role=request.role or user.role, updated_at=now)
            if hashed or request.csr:
                user = replace(user, stamp=self._operations.ids.new())
            if hashed:
                sealed = self._operations.sealer.seal(hashed, user.id)
                user = replace(user, sealed_password_hash=sealed)
            if request.csr:
                authority, life = self._settings.authority(settings), timedelta(request.days)
                certificate = authority.sign_user(request.csr, user.name, now, life).decode()
                user = replace(
                    user, fingerprint=fingerprint(certificate), certificate_expires=now + life
                )
            change = Update(user) if user.guard else Create(user)
            return Group((change, *self._settings.changes(settings)), "user saved"), AddedUser(
                name=user.name,
                role=user.role,
                certificate=certificate,
                ca=settings.ca,
                addresses=self._settings.addresses(prefer_public=True),
                port=settings.port,
            )

        return await self._operations.writer.write(decide)

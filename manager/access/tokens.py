"""Creates, lists and removes tokens: users that are limited to apps and have a certificate."""

from datetime import timedelta
from itertools import count

from msgspec.structs import asdict, replace

from manager.access.settings import Settings, valid_address
from manager.access.users import Users, lifetime_of, new_name, user_name, valid_apps
from manager.ca.authority import ROOT_LIFETIME
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import put
from manager.state.source_grants import job_apps
from manager.state.view import managers_in
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.common.pki.certificates import new_csr_pem, new_key_pem
from shoal.model.access.api import Role
from shoal.model.access.records import AccessSettings, AppUser
from shoal.model.access.token_format import Token, format_token
from shoal.model.api.tokens import CreatedToken, TokenRequest, TokenStatus
from shoal.model.changes import Delete, Group
from shoal.model.errors import InvalidArgument, NotFound

_MAX_ADDRESSES = 16
_JOB_LIFETIME = timedelta(days=1)


class Tokens:
    """The tokens of a cluster. Only a fingerprint of each is stored."""

    def __init__(
        self, operations: ClusterOperations, settings: Settings, users: Users, clock: Clock
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._settings = settings
        self._users = users
        self._clock = clock

    def statuses(self) -> list[TokenStatus]:
        return [_status(user) for user in self._memory.all_keyed(AppUser) if user.is_token]

    async def create(self, request: TokenRequest) -> CreatedToken:
        if request.role is Role.ADMIN or not request.apps:
            raise InvalidArgument(
                "a token is a deployer or viewer of at least one app: for more rights, add a"
                " user with `shoal access add`",
                field="Apps",
            )
        if len(request.addresses) > _MAX_ADDRESSES:
            raise InvalidArgument(f"give at most {_MAX_ADDRESSES} addresses", field="Addresses")
        apps = valid_apps(request.apps, request.role)
        life = ROOT_LIFETIME if request.days is None else lifetime_of(request.days)
        given = tuple(dict.fromkeys(map(valid_address, request.addresses)))

        def decide() -> tuple[Group, CreatedToken]:
            name = new_name(request.name or self._free_name(apps[0].replace(":", "-")))
            self._users.check_free(name)
            addresses = given or self._settings.addresses(prefer_public=True)
            new = self._new(name, request.role, apps)
            return self._issued(new, life, addresses, self._settings.completed(*given))

        return await self._operations.writer.write(decide)

    def for_job(self, name: str, app: str) -> tuple[Group, CreatedToken]:
        """Return a token for a job on this host, which revokes that of the last job.

        The account stays, so a rollout that the last job has begun goes on.
        """
        user = self._memory.keyed(AppUser, name) or self._new(name, Role.DEPLOYER, (app,))
        user = replace(user, apps=job_apps(self._memory, app))
        me, managers = self._operations.me, managers_in(self._memory)
        nodes = sorted(managers, key=lambda node: node != me)
        addresses = tuple(managers[node].rpartition(":")[0].strip("[]") for node in nodes)
        return self._issued(user, _JOB_LIFETIME, addresses, self._settings.completed())

    def _new(self, name: str, role: Role, apps: tuple[str, ...]) -> AppUser:
        return AppUser(
            id=AppUser.id_for(name),
            name=name,
            role=role,
            apps=apps,
            is_token=True,
            created_by=current_caller().name,
            created_at=self._clock.now(),
            stamp=self._operations.ids.new(),
        )

    def _issued(
        self,
        user: AppUser,
        life: timedelta,
        addresses: tuple[str, ...],
        settings: AccessSettings,
    ) -> tuple[Group, CreatedToken]:
        key = new_key_pem()
        csr = new_csr_pem(key).decode()
        user, certificate = self._users.with_new_certificate(user, csr, settings, life)
        status = _status(user)
        token = Token(
            name=user.name,
            addresses=addresses,
            port=settings.port,
            expires=status.expires,
            ca=settings.ca,
            certificate=certificate,
            key=key.decode(),
        )
        created = CreatedToken(
            **asdict(status), token=format_token(token), addresses=addresses, port=token.port
        )
        changes = (put(self._memory, user), *self._settings.changes(settings))
        return Group(changes, "token"), created

    async def remove(self, name: str) -> None:
        def decide() -> tuple[Group, None]:
            token = self._memory.keyed(AppUser, user_name(name))
            if token is None or not token.is_token:
                raise NotFound(f"token {name} not found: `shoal token ls` lists them")
            return Group((Delete(token),), "token removed"), None

        await self._operations.writer.write(decide)

    def _free_name(self, app: str) -> str:
        names = (f"{app}-ci" if number == 1 else f"{app}-ci-{number}" for number in count(1))
        return next(name for name in names if self._users.find(name) is None)


def _status(token: AppUser) -> TokenStatus:
    """Describe a token. One that lasts as long as the CA has no expiry."""
    expires = token.certificate_expires
    is_limited = expires is not None and expires < token.created_at + ROOT_LIFETIME
    return TokenStatus(
        name=token.name,
        role=token.role,
        apps=token.apps,
        created=token.created_at,
        created_by=token.created_by,
        expires=expires if is_limited else None,
    )

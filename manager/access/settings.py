"""The settings of the managers' user API port, with its CA and certificate."""

from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import reduce

from cryptography.hazmat.primitives import hashes
from msgspec.structs import replace

from manager.ca.authority import AccessAuthority
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import put
from manager.state.view import View, manager_contacts, managers_in
from shoal.common.clock import Clock
from shoal.common.pki.certificates import BACKDATE, load_chain, new_key_pem
from shoal.model.access.records import SETTINGS_NAME, AccessSettings, AppUser, User
from shoal.model.changes import Change, Group
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import is_ip_address
from shoal.model.git.sources import GitSource
from shoal.model.ingress.domain_label import parse_domain
from shoal.model.nodes.public_addresses import NodeAddresses

# Apple's systems reject more than 825 days, even from a private CA
_LIFETIME = timedelta(days=820)
_RENEW_AFTER = timedelta(days=730)
_TUNNEL_NAMES = ("localhost", "127.0.0.1")
_MAX_EXTRA_NAMES = 100


def fingerprint(certificate: str) -> str:
    """Return a certificate's SHA-256 as `openssl x509 -fingerprint` prints it."""
    return load_chain(certificate.encode())[0].fingerprint(hashes.SHA256()).hex(":").upper()


def all_users(view: View) -> list[User]:
    """Return the users and the tokens."""
    return [*view.all_keyed(User), *view.all_keyed(AppUser)]


class Settings:
    """Reads and changes `AccessSettings`, which are created on first use."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._sealer = operations.sealer
        self._clock = clock

    def get(self) -> AccessSettings:
        found = self._memory.keyed(AccessSettings, SETTINGS_NAME)
        return found or AccessSettings(id=AccessSettings.id_for(SETTINGS_NAME))

    def has_client_certificates(self) -> bool:
        """The jobs of git sources have one now and then."""
        users = all_users(self._memory)
        return any(user.fingerprint for user in users) or bool(
            self._memory.all_keyed(GitSource)
        )

    def wanted_port(self) -> int | None:
        """Return the port to listen on; None without a dashboard or client certificates."""
        settings = self.get()
        return settings.port if settings.dashboard or self.has_client_certificates() else None

    def addresses(self, *, prefer_public: bool = False) -> tuple[str, ...]:
        """Return the addresses at which users reach the managers, this one's first."""
        me = self._operations.me
        return tuple(manager_contacts(self._memory, me, prefer_public=prefer_public))

    def _names_on_mesh(self) -> Iterator[str]:
        """Yield the managers' public addresses, and their mesh addresses for other nodes."""
        for node, address in managers_in(self._memory).items():
            if record := self._memory.keyed(NodeAddresses, node):
                yield from (*record.public, address.rpartition(":")[0])

    def authority(self, settings: AccessSettings) -> AccessAuthority:
        key = self._sealer.open(settings.sealed_ca_key, settings.id)
        return AccessAuthority(settings.ca.encode(), key)

    def server_key(self, settings: AccessSettings) -> bytes:
        return self._sealer.open(settings.sealed_key, settings.id)

    async def change(
        self,
        edit: Callable[[AccessSettings], AccessSettings] = lambda same: same,
        address: str = "",
    ) -> None:
        """Write the edited settings. If nothing changes, no quorum is needed."""

        def decide() -> tuple[Group, None]:
            return Group(self.changes(edit(self.completed(address))), "access changed"), None

        if decide()[0].changes:
            await self._operations.writer.write(decide)

    def changes(self, settings: AccessSettings) -> tuple[Change, ...]:
        return () if settings == self.get() else (put(self._memory, settings),)

    def completed(self, *extra: str) -> AccessSettings:
        """Return the settings with a CA, and a certificate for all managers and `extra`."""
        settings, now = reduce(_with_name, extra, self.get()), self._clock.now()
        if not settings.ca:
            authority = AccessAuthority.create(now, f" {now:%Y-%m-%d %H:%M:%S}")
            settings = replace(
                settings,
                stamp=self._operations.ids.new(),
                ca=authority.roots_pem.decode(),
                sealed_ca_key=self._sealer.seal(authority.key_pem, settings.id),
            )
        names = {*_TUNNEL_NAMES, *self.addresses(), *self._hostnames(), *settings.extra_names}
        names.update(self._names_on_mesh())
        has_begun = settings.renew_at - _RENEW_AFTER - BACKDATE <= now
        if names.issubset(settings.names) and has_begun and now < settings.renew_at:
            return settings
        addresses = set(filter(is_ip_address, names))
        key = new_key_pem()
        certificate = self.authority(settings).sign_server(
            key, sorted(names - addresses), sorted(addresses), now, _LIFETIME
        )
        return replace(
            settings,
            names=tuple(sorted(names)),
            certificate=certificate.decode(),
            sealed_key=self._sealer.seal(key, settings.id),
            renew_at=now + _RENEW_AFTER,
        )

    def _hostnames(self) -> list[str]:
        names = (node.hostname for node in self._memory.nodes() if node.manager is not None)
        return [name.lower() for name in names if name and name.isascii()]


def valid_address(address: str) -> str:
    """Return a manager's DNS name or IP address as it appears in a certificate."""
    try:
        return address if is_ip_address(address) else parse_domain(address)
    except ValueError as error:
        raise InvalidArgument(
            f"the address {address!r} must be a host name or an IP address, without a port"
        ) from error


def _with_name(settings: AccessSettings, address: str) -> AccessSettings:
    if not address or (name := valid_address(address)) in settings.extra_names:
        return settings
    if len(settings.extra_names) >= _MAX_EXTRA_NAMES:
        raise InvalidArgument(f"the managers have {_MAX_EXTRA_NAMES} names: use one of them")
    return replace(settings, extra_names=(*settings.extra_names, name))

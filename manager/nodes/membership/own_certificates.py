"""Renews certificates that only this manager itself can renew.

Usually the agent renews the node's certificate, and a host that was off for too long gets one
from another manager. If all managers were off, each signs its own, with the CA from the store.
The same holds for a certificate that was signed while the clock was ahead. The etcd certificate
is always renewed here.

COMPAT(stored 0.1): In clusters that 0.1 created, it expires with the node's first certificate.
"""

import asyncio
from datetime import timedelta
from pathlib import Path

import structlog
from cryptography import x509
from msgspec.structs import replace

from manager.ca.authorities import Authorities
from manager.nodes.membership.secret_files import ManagerFiles
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.cluster.certificate_renewal import is_valid_at
from shoal.common.pki.certificates import load_chain, new_csr_pem, new_key_pem
from shoal.common.pki.identity import CurrentIdentity, IdentityStore, identity_of
from shoal.model.errors import NotFound
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

ETCD_MIN_VALIDITY = timedelta(days=365)
"""etcd's certificate is renewed when its remaining validity is below this."""


class OwnCertificates:
    """The certificates of this host's manager."""

    def __init__(
        self,
        authorities: Authorities,
        memory: Memory,
        current: CurrentIdentity,
        store: IdentityStore,
        files: ManagerFiles,
        address: str,
        clock: Clock,
    ) -> None:
        self._authorities = authorities
        self._memory = memory
        self._current = current
        self._store = store
        self._files = files
        self._address = address
        self._clock = clock

    async def renew_if_needed(self) -> None:
        """Renew this manager's node and etcd certificates if expired or outdated."""
        await self.renew_node_if_invalid()
        if not await asyncio.to_thread(self._etcd_certificate_is_good):
            await asyncio.to_thread(self._renew_etcd, self._me())

    async def renew_node_if_invalid(self) -> None:
        """Renew the node certificate, unless the clock is outside the root's dates too."""
        if is_valid_at(self._current.get(), now := self._clock.now()):
            return
        root = self._authorities.root().root
        if root.not_valid_before_utc <= now < root.not_valid_after_utc:
            await self._renew_node(self._me())

    def _me(self) -> Node:
        if (me := self._memory.node(self._current.get().node_id)) is None:
            raise NotFound("this node is not in the store it manages")
        return me

    async def _renew_node(self, me: Node) -> None:
        authorities, key = self._authorities, new_key_pem()
        identity = identity_of(
            key_pem=key,
            certificate_pem=authorities.root().sign(
                new_csr_pem(key),
                authorities.subject(me),
                self._clock.now(),
                authorities.lifetime(),
            ),
            roots_pem=authorities.roots_pem(),
        )
        await asyncio.to_thread(self._store.save, identity)
        self._current.replace(identity)
        _log.warning("invalid certificate of this manager renewed")

    def _etcd_certificate_is_good(self) -> bool:
        """Whether etcd's certificate is valid long enough and has the current IP address."""
        pem = Path(self._files.tls.cert).read_bytes()
        certificate = load_chain(pem, what="etcd certificate")[0]
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        addresses = [
            str(address) for address in names.value.get_values_for_type(x509.IPAddress)
        ]
        now = self._clock.now()
        lasts = certificate.not_valid_after_utc > now + ETCD_MIN_VALIDITY
        return certificate.not_valid_before_utc <= now and lasts and self._address in addresses

    def _renew_etcd(self, me: Node) -> None:
        key, authority = new_key_pem(), self._authorities.etcd()
        known = self._authorities.subject(me)
        subject = replace(known, addresses=tuple({*known.addresses, self._address}))
        certificate = authority.sign(new_csr_pem(key), subject, self._clock.now())
        self._files.save_tls(certificate=certificate, key=key, roots=authority.roots_pem)
        _log.info("etcd certificate renewed", node=me.id)

"""Ingress certificate operations: add custom ones, remove, retry, read the CA."""

import asyncio
from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.certificates.cluster_ca import new_ca
from manager.ingress.certificates.inventory import CA_NAME, Inventory
from manager.ingress.certificates.pem_bundle import Bundle, read_bundle
from manager.ingress.certificates.schedule import next_try
from manager.ingress.certificates.status import expiry_warning, statuses
from manager.state.keyed_changes import insert, put
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.ingress.certificates import (
    AddedCertificate,
    Certificate,
    CertificateStatus,
    DnsTarget,
    IngressCA,
    Source,
)
from shoal.model.ingress.domain_label import parse_domain
from shoal.model.objects import EPOCH

_CLOCK_SKEW = timedelta(minutes=5)
_RESERVED = ": Shoal keeps the remaining orders for when the domain's DNS records change"
_TIME = "%Y-%m-%d %H:%M UTC"
_SEE_LIST = "`shoal ingress certificates` lists them"


class Certificates:
    """Runs on any manager; only the leader signs and orders certificates."""

    def __init__(
        self, writer: StoreWriter, memory: Memory, sealer: Sealer, clock: Clock
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._sealer = sealer
        self._clock = clock

    def statuses(self) -> list[CertificateStatus]:
        return statuses(Inventory(self._memory), self._clock.now())

    async def root(self) -> str:
        """Return the CA certificate, creating the CA if no domain has needed it yet."""

        def decide() -> tuple[Group, str]:
            if (ca := self._memory.keyed(IngressCA, CA_NAME)) is not None:
                return Group(()), ca.certificate
            ca = new_ca(self._sealer, self._clock.now())
            return Group((insert(ca),), "ingress CA created"), ca.certificate

        return await self._writer.write(decide)

    async def add(self, pem: str) -> AddedCertificate:
        """Store a custom certificate, replacing earlier ones that it fully covers."""
        bundle = await asyncio.to_thread(read_bundle, pem)  # validating an RSA key is slow
        now = self._clock.now()
        new = bundle.sealed(Source.OWN, self._sealer, now)
        if new.not_after <= now:
            raise InvalidArgument(
                f"the certificate for {new.names[0]} expired on {new.not_after:{_TIME}}"
            )
        if new.not_before > now + _CLOCK_SKEW:
            raise InvalidArgument(
                f"the certificate for {new.names[0]} is not valid before"
                f" {new.not_before:{_TIME}}"
            )

        def decide() -> tuple[Group, None]:
            replaced = (
                Delete(certificate)
                for certificate in self._memory.all_keyed(Certificate)
                if certificate.source is Source.OWN and set(certificate.names) < set(new.names)
            )
            return Group((put(self._memory, new), *replaced), "certificate added"), None

        await self._writer.write(decide)
        warnings = (expiry_warning(new, now), *_chain_warnings(bundle, new.issuer, now))
        return AddedCertificate(
            names=new.names, not_after=new.not_after, warnings=tuple(filter(None, warnings))
        )

    async def remove(self, name: str) -> None:
        """Delete a domain's custom certificates, or its automatic ones if it has none."""
        name = _normalized(name)

        def decide() -> tuple[Group, None]:
            found = [
                certificate
                for certificate in self._memory.all_keyed(Certificate)
                if name in certificate.names
            ]
            if not found:
                raise NotFound(f"no certificate has the name {name}: {_SEE_LIST}")
            own = [certificate for certificate in found if certificate.source is Source.OWN]
            return Group(tuple(map(Delete, own or found)), "certificate removed"), None

        await self._writer.write(decide)

    async def retry(self, name: str) -> None:
        """Reset the back-off of a domain's order, if the CA's rate limits allow."""
        name = _normalized(name)

        def decide() -> tuple[Group, None]:
            inventory = Inventory(self._memory)
            order = inventory.orders.get(inventory.ordered_as(name) or "")
            if order is None:
                raise NotFound(f"no certificate is being ordered for {name}: {_SEE_LIST}")
            order = replace(order, retry_at=EPOCH, error="", is_prompted=True)
            if (at := next_try(order, inventory)) > self._clock.now():
                kept = "" if order.dns_target is DnsTarget.NODES else _RESERVED
                raise Conflict(
                    f"the CA's rate limits allow no retry for {name} before {at:{_TIME}}{kept}"
                )
            return Group((Update(order),), "certificate retried"), None

        await self._writer.write(decide)


def _normalized(name: str) -> str:
    """Normalize a domain; only lowercase other names, which custom certificates allow."""
    try:
        return parse_domain(name)
    except ValueError:
        return name.lower()


def _chain_warnings(bundle: Bundle, issuer: str, now: datetime) -> Iterator[str]:
    leaf, *signers = bundle.chain
    if not signers and leaf.issuer != leaf.subject:
        yield (
            f"the certificate of its issuer, {issuer}, is missing: unless that is a root"
            " which clients trust, add it again with its chain (fullchain.pem)"
        )
    for signer in signers:
        if signer.not_valid_after_utc <= now:
            yield f"a certificate of its chain expired on {signer.not_valid_after_utc:{_TIME}}"

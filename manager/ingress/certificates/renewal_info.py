"""Polls the authority for when to renew each certificate: ACME Renewal Information, RFC 9773.

The authority moves a certificate's window into the past when it revokes it. The result is
stored for `schedule`; the times of the next polls are only in the leader's memory.
"""

from datetime import datetime, timedelta

import structlog
from msgspec.structs import replace

from manager.ingress.certificates.accounts import Accounts
from manager.ingress.certificates.acme_client import AcmeClient, Refused, Window
from manager.ingress.certificates.inventory import Inventory, digest, renewal_id
from manager.ingress.certificates.names import directory_of
from manager.ingress.certificates.records import Records
from manager.state.keyed_changes import put
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Change
from shoal.model.errors import ClusterError
from shoal.model.ingress.certificates import Certificate, CertificateRenewal
from shoal.model.objects import EPOCH

_log = structlog.get_logger(__name__)

_DEFAULT_INTERVAL = timedelta(hours=6)
_MIN_INTERVAL, _MAX_INTERVAL = timedelta(minutes=1), timedelta(days=1)
_AFTER_FAILURE = timedelta(minutes=15)
_BETWEEN_RENEWALS = timedelta(days=2)  # Let's Encrypt signs a name five times a week
_LONGEST_SLEEP = 600.0  # the wall clock and the routes may change in the meantime


def renewal_for(
    certificate: Certificate, window: Window, previous: CertificateRenewal | None
) -> CertificateRenewal:
    """Choose a renewal time in the window, deterministically for each certificate.

    After a renewal that the authority requested, the next one is delayed. Otherwise an
    authority that always requests renewal would cause endless orders.
    """
    chain, not_before = digest(certificate.chain), EPOCH
    if previous is not None and previous.chain_digest == chain:
        not_before = previous.not_before
    elif previous is not None and previous.renew_at <= certificate.updated_at:
        not_before = certificate.updated_at + _BETWEEN_RENEWALS
    chosen = window.start + (window.end - window.start) * (int(chain[:4], 16) / 0x10000)
    return CertificateRenewal(
        id=renewal_id(certificate),
        chain_digest=chain,
        renew_at=max(chosen, not_before),
        not_before=not_before,
    )


class RenewalInfoPoller:
    """Polls renewal information for in-use certificates from the current authority."""

    def __init__(self, memory: Memory, commit: Commit, sealer: Sealer, clock: Clock) -> None:
        self._memory = memory
        self._records = Records(memory, commit)
        self._accounts = Accounts(self._records, sealer, clock)
        self._clock = clock
        self._next_poll: dict[str, datetime] = {}  # by the digest of the chain

    async def reconcile(self) -> float:
        await self._poll_due()
        now = self._clock.now()
        waits = ((at - now).total_seconds() for at in self._next_poll.values())
        return min((_LONGEST_SLEEP, *waits))

    async def _poll_due(self) -> None:
        inventory, now = Inventory(self._memory), self._clock.now()
        in_use, directory = inventory.in_use(), directory_of(inventory.spec)
        polled = {
            digest(certificate.chain): certificate
            for certificate in inventory.certificates
            if certificate.id in in_use and directory and certificate.directory == directory
        }
        self._next_poll = {key: self._next_poll.get(key, now) for key in polled}
        due = [  # a time too far ahead means that the clock was set back
            key for key, at in self._next_poll.items() if not now < at <= now + _MAX_INTERVAL
        ]
        if not due:
            return
        self._next_poll |= dict.fromkeys(due, now + _AFTER_FAILURE)
        try:
            async with self._accounts.client(inventory.spec) as client:
                for key in due:
                    interval = await self._poll(client, polled[key])
                    self._next_poll[key] = self._clock.now() + interval
        except (Refused, ClusterError) as error:
            _log.warning("failed to read renewal information", reason=str(error))

    async def _poll(self, client: AcmeClient, certificate: Certificate) -> timedelta:
        """Store the renewal window, and return the time until the next poll."""
        try:
            window = await client.renewal_window(certificate.chain)
        except Refused as error:
            _log.warning("no renewal information", name=certificate.names[0], reason=str(error))
            return _DEFAULT_INTERVAL
        if window is None:
            return _DEFAULT_INTERVAL
        await self._records.write(lambda: self._changes(certificate, window))
        if client.retry_after == EPOCH:
            return _DEFAULT_INTERVAL
        return min(max(client.retry_after - self._clock.now(), _MIN_INTERVAL), _MAX_INTERVAL)

    def _changes(self, certificate: Certificate, window: Window) -> list[Change]:
        name = renewal_id(certificate).partition("/")[2]
        previous = self._memory.keyed(CertificateRenewal, name)
        new, now = renewal_for(certificate, window, previous), self._clock.now()
        if previous is not None and previous.chain_digest == new.chain_digest:
            is_still_due = max(previous.renew_at, new.renew_at) <= now
            if is_still_due or previous.renew_at == new.renew_at:
                return []
        return [put(self._memory, replace(new, updated_at=now))]

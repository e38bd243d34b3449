"""Renews a lease, and tracks how long its holder can rely on it.

The leader key (`election`) and a manager's sessions use such leases. The holder must stop
before the lease can expire, so the TTL counts from when the last successful renewal was *sent*,
on the monotonic clock.
"""

import asyncio

import structlog
from msgspec import Struct

from manager.store import kv
from shoal.common.aio.hedged_requests import hedged
from shoal.common.clock import monotonic
from shoal.model import errors

_log = structlog.get_logger(__name__)

REVOKE_DEADLINE = 1.0


class LeaseSettings(Struct, frozen=True):
    """A lease's TTL and renewal timing.

    Attributes:
        ttl: the requested TTL in whole seconds. The other values are fractions of the granted
            TTL.
        renew_every: the interval of renewals.
        retry_every: the interval after a failed or pending renewal. After packet loss or a lost
            Raft leader, etcd responds to some requests seconds late or never.
        margin: how long before expiry the holder stops, so that it can cancel its work in time.
    """

    ttl: int = 3
    renew_every: float = 0.3
    retry_every: float = 0.1
    margin: float = 0.15


class HeldLease:
    """A lease created by `grant`. Run `keep` alongside the work that needs it."""

    def __init__(
        self, store: kv.KV, lease: kv.Lease, sent: float, settings: LeaseSettings
    ) -> None:
        self._store = store
        self._ttl = lease.ttl
        self._settings = settings
        self.id = lease.id
        self._until = self._usable_until(sent)

    @property
    def until(self) -> float:
        """The event loop time until which the lease is safe to rely on."""
        return self._until

    @property
    def valid(self) -> bool:
        """Whether the holder may still act."""
        return monotonic() < self._until

    async def keep(self) -> str:
        """Keep renewing the lease until it is lost; return the reason."""
        pause = self._settings.renew_every
        while True:
            # Renew at multiples of the period, so that a process wakes once for all its leases.
            period = pause * self._ttl
            wake = min(round(monotonic() / period + 1) * period, self._until)
            await asyncio.sleep(wake - monotonic())
            if monotonic() >= self._until:
                return "could not renew the lease in time"
            try:
                async with asyncio.timeout_at(self._until):
                    await hedged(self._renew, self._settings.retry_every * self._ttl)
            except kv.LeaseNotFound:
                return "the lease has expired"
            except (TimeoutError, errors.Unavailable) as error:
                _log.debug("lease renewal failed", lease=self.id, error=str(error))
                pause = self._settings.retry_every
            else:
                pause = self._settings.renew_every

    async def _renew(self) -> None:
        sent = monotonic()
        self._ttl = await self._store.lease_keepalive(self.id)
        self._until = max(self._until, self._usable_until(sent))

    async def revoke(self) -> None:
        """Revoke the lease. A failure is only logged, since the lease will expire."""
        try:
            async with asyncio.timeout(REVOKE_DEADLINE):
                await self._store.lease_revoke(self.id)
        except kv.LeaseNotFound:
            return
        except (TimeoutError, errors.Unavailable) as error:
            _log.info("lease left to expire", lease=self.id, error=str(error))

    def _usable_until(self, sent: float) -> float:
        return sent + self._ttl * (1 - self._settings.margin)


async def grant(store: kv.KV, settings: LeaseSettings) -> HeldLease:
    """Create a lease; its time counts from before the request was sent.

    Raises `OutcomeUnknown` if the store does not respond within the TTL. A lease that was
    created anyway will expire.
    """
    sent = monotonic()
    try:
        async with asyncio.timeout(settings.ttl):
            lease = await store.lease_grant(settings.ttl)
    except TimeoutError as error:
        raise kv.OutcomeUnknown("the store did not grant a lease in time") from error
    return HeldLease(store, lease, sent, settings)

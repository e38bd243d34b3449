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
from shoal.common.aio.stalls import Stalls
from shoal.common.clock import monotonic
from shoal.model import errors

_log = structlog.get_logger(__name__)

REVOKE_DEADLINE = 1.0
SHORT_TTL = 3
"""The seconds of the leader's and the sessions' leases, unless the manager is overloaded."""
RENEW_SECONDS = 0.9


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

    ttl: int = SHORT_TTL
    renew_every: float = 0.3
    retry_every: float = 0.1
    margin: float = 0.15


def lease_of_length(ttl: int) -> LeaseSettings:
    """Return the settings for a lease that is renewed as often as a short one."""
    return LeaseSettings(ttl, RENEW_SECONDS / ttl, min(0.1, RENEW_SECONDS / ttl))


async def sleep_until_renewal() -> None:
    """Sleep until the process wakes anyway to renew such leases."""
    await asyncio.sleep(_next_multiple(RENEW_SECONDS) - monotonic())


def _next_multiple(period: float) -> float:
    """Return a time that is a multiple of `period`, so that all leases share a wake-up."""
    return round(monotonic() / period + 1) * period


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

    async def keep(self, stalls: Stalls | None = None) -> str:
        """Renew the lease until it is lost; return the reason. Late renewals are `stalls`."""
        pause, is_renewed = self._settings.renew_every, True
        while True:
            wake = min(_next_multiple(pause * self._ttl), self._until)
            if stalls is not None and is_renewed:
                stalls.expect(wake)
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
                pause, is_renewed = self._settings.retry_every, False
            else:
                pause, is_renewed = self._settings.renew_every, True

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

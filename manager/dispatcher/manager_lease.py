"""This manager's lease: the session keys of its agents are attached to it.

When the manager dies, the store deletes its sessions with the lease. A manager that cannot
renew its lease in time closes its sessions itself, before the lease can expire in the store,
and acquires a new lease as soon as the store responds. That lease is longer if the manager has
stalled, until it is calm again.
"""

import asyncio
from collections.abc import Callable
from random import Random

import structlog

from manager.store.kv import KV
from manager.store.lease import SHORT_TTL, HeldLease, grant, lease_of_length
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

BACKOFF = Backoff(first=0.1, factor=2.0, cap=2.0)
CALM_CHECK_SECONDS = 10.0


class ManagerLease:
    """Holds a lease, and gets a new one when it is lost; `lease` is its id, or None.

    `ttl` returns the seconds that a new lease should last.
    """

    def __init__(self, kv: KV, rng: Random, ttl: Callable[[], int] = lambda: SHORT_TTL) -> None:
        self._ttl = ttl
        self._kv = kv
        self._rng = rng
        self._held: HeldLease | None = None
        self._began = 0.0
        self._on_loss: list[Callable[[], None]] = []

    @property
    def lease(self) -> int | None:
        return self._held.id if self._held is not None and self._held.valid else None

    @property
    def seconds(self) -> float:
        """For how many seconds this manager has held its current lease."""
        if self.lease is None:
            return 0.0
        return monotonic() - self._began

    @property
    def extra_seconds(self) -> float:
        """How much longer than usual an overloaded manager waits for its agents."""
        return self._ttl() - SHORT_TTL

    def on_loss(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever the lease is, or may be, lost."""
        self._on_loss.append(callback)

    async def run(self) -> None:
        """Hold a lease until cancelled."""
        delays = BACKOFF.delays(self._rng)
        while True:
            ttl = self._ttl()
            try:
                self._held = held = await grant(self._kv, lease_of_length(ttl))
            except Unavailable as error:
                _log.info("no lease from the store yet", reason=str(error))
                await asyncio.sleep(next(delays))
                continue
            self._began = monotonic()
            delays = BACKOFF.delays(self._rng)
            is_too_long = False
            try:
                reason = await (
                    held.keep() if ttl == SHORT_TTL else self._keep_until_calm(held)
                )
                is_too_long = reason is None
            finally:
                self._held = None
                for callback in self._on_loss:
                    callback()
                # Otherwise it expires after the agents have reconnected, so no node is missed.
                if not is_too_long:
                    await held.revoke()
            if reason is not None:
                _log.warning("manager's lease lost", reason=reason)

    async def _keep_until_calm(self, held: HeldLease) -> str | None:
        """Return why a long lease was lost, or None once a short one is enough."""
        async with asyncio.TaskGroup() as group:
            keeping = group.create_task(held.keep(), name="manager lease")
            while not keeping.done() and self._ttl() != SHORT_TTL:
                await asyncio.wait([keeping], timeout=CALM_CHECK_SECONDS)
            keeping.cancel()
        return None if keeping.cancelled() else keeping.result()

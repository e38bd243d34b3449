"""This manager's lease: the session keys of its agents are attached to it.

When the manager dies, the store deletes its sessions with the lease. A manager that cannot
renew its lease in time closes its sessions itself, before the lease can expire in the store,
and acquires a new lease as soon as the store responds.
"""

import asyncio
from collections.abc import Callable
from random import Random

import structlog

from manager.store.kv import KV
from manager.store.lease import HeldLease, LeaseSettings, grant
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

BACKOFF = Backoff(first=0.1, factor=2.0, cap=2.0)


class ManagerLease:
    """Holds a lease, and gets a new one when it is lost; `lease` is its id, or None."""

    def __init__(self, kv: KV, rng: Random) -> None:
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

    def on_loss(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever the lease is, or may be, lost."""
        self._on_loss.append(callback)

    async def run(self) -> None:
        """Hold a lease until cancelled."""
        delays = BACKOFF.delays(self._rng)
        while True:
            try:
                self._held = held = await grant(self._kv, LeaseSettings())
            except Unavailable as error:
                _log.info("no lease from the store yet", reason=str(error))
                await asyncio.sleep(next(delays))
                continue
            self._began = monotonic()
            delays = BACKOFF.delays(self._rng)
            try:
                reason = await held.keep()
            finally:
                self._held = None
                for callback in self._on_loss:
                    callback()
                await held.revoke()
            _log.warning("manager's lease lost", reason=reason)

"""The leader's duty: carries out what `schedule` finds due.

It is no row of the control loop, because it makes keys and waits for other servers.
"""

import asyncio
import contextlib
from collections.abc import Sequence

import structlog

from manager.ingress.certificates import cluster_ca, schedule
from manager.ingress.certificates.accounts import Accounts
from manager.ingress.certificates.challenge_check import ChallengeCheck
from manager.ingress.certificates.dns_hook import record_name
from manager.ingress.certificates.inventory import CA_NAME, Inventory
from manager.ingress.certificates.ordering import OrderAttempt
from manager.ingress.certificates.records import NotStored, Records, put
from manager.ingress.certificates.renewal_info import RenewalInfoPoller
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Change, Create, Event
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import (
    Certificate,
    CertificateOrder,
    CertificateRenewal,
    IngressCA,
)
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import Service

_log = structlog.get_logger(__name__)

PARALLEL_ORDERS = 4
_BATCH = 20  # changes in a transaction; a certificate may have 64 KiB
_RETRY_SECONDS = 2.0
_LONGEST_SLEEP = 600.0  # the wall clock may be set meanwhile


class Issuer:
    """Keeps a valid certificate for each name during one epoch."""

    def __init__(
        self,
        memory: Memory,
        commit: Commit,
        check: ChallengeCheck,
        sealer: Sealer,
        clock: Clock,
    ) -> None:
        self._memory = memory
        self._check = check
        self._sealer = sealer
        self._clock = clock
        self._records = Records(memory, commit)
        self._accounts = Accounts(self._records, sealer, clock)
        self._woken = asyncio.Event()
        # By DNS record, which a domain shares with its wildcard: many hooks keep one value.
        self._running: set[str] = set()

    async def run(self) -> None:
        """Sign, order and clean up until cancelled."""
        stop_listening = self._memory.listen(self._on_events)
        try:
            async with asyncio.TaskGroup() as group:
                poller = RenewalInfoPoller(self._records, self._accounts, self._clock)
                group.create_task(poller.run(), name="renewal information")
                while True:
                    self._woken.clear()
                    seconds = await self._start_due_work(group)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(seconds):
                            await self._woken.wait()
        finally:
            stop_listening()

    def _on_events(self, events: Sequence[Event]) -> None:
        if any(map(_changes_plan, events)):
            self._woken.set()

    async def _start_due_work(self, group: asyncio.TaskGroup) -> float | None:
        """Return the seconds until more is due."""
        inventory, now = Inventory(self._memory), self._clock.now()
        plan = schedule.plan(inventory, now)
        if plan.changes or plan.sign:
            try:
                await self._records.write(self._local_changes)
            except NotStored as error:
                _log.warning("certificates not stored", reason=str(error))
                return _RETRY_SECONDS
            return 0.0
        for name in plan.order:
            if len(self._running) < PARALLEL_ORDERS and record_name(name) not in self._running:
                self._running.add(record_name(name))
                group.create_task(self._order(name, inventory.spec), name=f"order {name}")
        if plan.wake_at is None:
            return None
        return min((plan.wake_at - now).total_seconds(), _LONGEST_SLEEP)

    def _local_changes(self) -> Sequence[Change]:
        now = self._clock.now()
        plan = schedule.plan(Inventory(self._memory), now)
        if not plan.sign:
            return plan.changes[:_BATCH]
        ca = self._memory.keyed(IngressCA, CA_NAME)
        if ca is None:
            return [Create(cluster_ca.new_ca(self._sealer, now))]
        signed = (cluster_ca.sign(ca, name, self._sealer, now) for name in plan.sign[:_BATCH])
        return [put(self._memory, one) for one in signed]

    async def _order(self, name: str, spec: IngressSpec) -> None:
        try:
            await OrderAttempt(
                name,
                spec,
                self._records,
                self._accounts,
                self._check,
                self._sealer,
                self._clock,
            ).run()
        except NotStored as error:
            _log.warning("certificate order not stored", name=name, reason=str(error))
            await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self._running.discard(record_name(name))
            self._woken.set()


def _changes_plan(event: Event) -> bool:
    match event.before, event.after:
        case Service() as before, Service() as after:
            return before.spec_version != after.spec_version or after.pending_delete
        case CertificateOrder() as earlier, CertificateOrder() as later:
            return later.retry_at < earlier.retry_at  # a user asks for another try
        case _:
            return isinstance(
                event.object, Service | Certificate | CertificateRenewal | IngressSettings
            )

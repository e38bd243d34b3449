"""A simulated etcd that reports the writer and the changes of every write."""

import random
from collections.abc import Awaitable, Callable
from typing import override

from manager.store import kv
from tests.doubles.simulated_store import Faults, SimulatedEtcd, SimulatedKV

Witness = Callable[[str, int, tuple[kv.Event, ...]], None]
"""Gets each revision: the writer ("" if a lease ended), its number and its events."""


class WitnessedEtcd(SimulatedEtcd):
    """Reports each revision to a witness before any watch shows it."""

    def __init__(self, rng: random.Random, witness: Witness) -> None:
        super().__init__(rng, Faults())
        self._witness = witness
        self._seen = 1
        self.writer = ""

    @override
    def wake_watches(self) -> None:
        """Report new revisions. Called after everything that may have written."""
        while self._seen < self.state.revision:
            self._seen += 1
            self._witness(self.writer, self._seen, self.state.events_at(self._seen))
        super().wake_watches()

    def leases(self) -> tuple[int, ...]:
        """Return the leases that exist."""
        return tuple(self._leases)

    def lease_of(self, key: bytes) -> int:
        """Return the lease of a key; 0 for none."""
        found = self.state.range(key).kvs
        return found[0].lease if found else 0

    def client_of(self, manager: str) -> ManagersKV:
        return ManagersKV(self, manager)


class ManagersKV(SimulatedKV):
    """One manager's store client, from the manager's start until it is killed."""

    def __init__(self, server: WitnessedEtcd, manager: str) -> None:
        super().__init__(server)
        self._witnessed = server
        self._manager = manager
        self.retransmit: Callable[[], Awaitable[None]] | None = None

    @override
    async def _send_request(self, *, linearizable: bool) -> None:
        """With packet loss, delay the request for the round trip to etcd's leader."""
        if self.retransmit is not None and len(self._witnessed.members) > 1:
            await self.retransmit()
            await self.retransmit()
        await super()._send_request(linearizable=linearizable)

    @override
    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        server = self._witnessed

        def done() -> kv.TxnResult:
            server.writer = self._manager
            try:
                return server.txn(compares, success, failure)
            finally:
                server.writer = ""

        return await self._mutate(done)

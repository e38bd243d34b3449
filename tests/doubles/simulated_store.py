"""An in-memory `KV` that simulates etcd, with optional fault injection.

`SimulatedEtcd` is the whole cluster, `SimulatedKV` the client of one manager. Time is the event
loop's, so it also works with virtual time. All random numbers come from the given source, so
the same seed and program give the same run. `Faults` can be changed at any time. Without faults
it passes the same tests as a real etcd (`tests/contract/test_kv.py`).
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Self

from msgspec import Struct
from msgspec.structs import replace

from manager.store import kv
from shoal.common.clock import monotonic
from shoal.model import errors
from shoal.model.problems.store_usage import StoreUsage
from tests.doubles.mvcc import Mvcc, put_bytes
from tests.doubles.simulated_quota import QuotaFiles

WATCH_BATCH = 1000
"""Maximum number of revisions in one etcd response while a watch catches up."""

Interval = tuple[float, float]


class Faults(Struct):
    """Which faults occur, and how often. Ranges are in seconds; the rest are probabilities.

    Attributes:
        request: delay of a request.
        answer: delay of the response.
        lag: delay of a watch response; it includes events that occur meanwhile.
        lease_lag: how late an expired lease is noticed (etcd checks twice a second).
        unavailable: a call is refused; nothing happened.
        lost_request: a write is lost; the caller gets `OutcomeUnknown`.
        lost_answer: a write happens; the caller gets `OutcomeUnknown`.
        late_request: the caller gets `OutcomeUnknown`, and the write happens later.
        late: delay of such a late write.
        broken_watch: a watch raises `Unavailable` instead of its next response.
        stale: by how many revisions a serializable read may be outdated.
    """

    request: Interval = (0.0, 0.0)
    answer: Interval = (0.0, 0.0)
    lag: Interval = (0.0, 0.0)
    lease_lag: Interval = (0.0, 0.0)
    unavailable: float = 0.0
    lost_request: float = 0.0
    lost_answer: float = 0.0
    late_request: float = 0.0
    late: Interval = (0.0, 2.0)
    broken_watch: float = 0.0
    stale: int = 0


class _Lease(Struct):
    granted: int
    ends: float
    timer: asyncio.TimerHandle | None = None


class LeaseSeconds(Struct, frozen=True):
    remaining: int
    granted: int


class SimulatedEtcd:
    """A simulated etcd cluster: shared state, members, and leases on the event loop's clock.

    While `quorum` is False, linearizable calls and watches fail, as if most members were down.
    As in etcd, leases do not expire meanwhile, and their TTL resets when quorum returns.
    """

    def __init__(
        self,
        rng: random.Random,
        faults: Faults | None = None,
        *,
        max_txn_ops: int = 4096,
        quota: int = 4 << 30,
    ) -> None:
        self.rng = rng
        self.faults = faults or Faults()
        self.state = Mvcc(max_txn_ops=max_txn_ops)
        self.files = QuotaFiles(quota)
        self.watches: list[SimulatedWatch] = []
        self.members = {1: kv.Member(1, "m1", ("http://m1:2384",))}
        self.learner_ready = True
        self._quorum = True
        self._leader = 1
        self._leases: dict[int, _Lease] = {}
        self._last_lease = 0

    def client(self, member: int = 0) -> SimulatedKV:
        """Return a separately disconnectable client of a member (0: the leader)."""
        return SimulatedKV(self, member)

    @property
    def quorum(self) -> bool:
        return self._quorum

    @quorum.setter
    def quorum(self, there: bool) -> None:
        self._quorum = there
        for number, lease in self._leases.items():
            if lease.timer is not None:
                lease.timer.cancel()
            if there:
                self._schedule(number, lease)
        self.wake_watches()

    def delay(self, interval: Interval) -> float:
        return self.rng.uniform(*interval) if interval[1] else 0.0

    def happens(self, probability: float) -> bool:
        return probability > 0 and self.rng.random() < probability

    def wake_watches(self) -> None:
        for watch in self.watches:
            watch.wake()

    def expire(self, lease: int) -> None:
        """Expire a lease now."""
        self._end_lease(lease)

    # -- client requests; each is atomic, and changes nothing if it raises

    def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...],
        member: int = 0,
    ) -> kv.TxnResult:
        self.files.admit(max(put_bytes(success), put_bytes(failure)), member or self.leader)
        result = self.state.txn(compares, success, failure)
        self.files.set_data_size(self.state.size)
        self.wake_watches()
        return result

    def lease_grant(self, ttl: int, member: int) -> kv.Lease:
        self.files.admit(1, member)
        self._last_lease += 1
        number = 0x694D_0000_0000_0000 + self._last_lease
        lease = self._leases[number] = _Lease(max(ttl, 1), 0.0)
        self.state.lease_attach(number)
        self._schedule(number, lease)
        return kv.Lease(number, lease.granted)

    def lease_keepalive(self, number: int) -> int:
        lease = self._lease(number)
        if lease.timer is not None:
            lease.timer.cancel()
        self._schedule(number, lease)
        return lease.granted

    def lease_revoke(self, number: int) -> None:
        self._lease(number)
        self._end_lease(number)

    def lease_time_to_live(self, number: int) -> LeaseSeconds:
        lease = self._lease(number)
        return LeaseSeconds(max(int(lease.ends - monotonic()), 0), lease.granted)

    def compact(self, revision: int) -> None:
        self.state.compact(revision)
        self.files.set_data_size(self.state.size)
        if not self.files.full:  # etcd counts freed bytes after its next write
            self.files.set_data_size(self.state.size)

    def disarm(self, member: int) -> None:
        self._member(member)
        if member in self.files.full:
            self.files.full.remove(member)
            self.files.set_data_size(self.state.size)

    @property
    def leader(self) -> int:
        """The Raft leader while there is a quorum."""
        return self._leader if self._leader in self.members else min(self.members)

    def move_leader(self, number: int) -> None:
        self._leader = self._member(number).id

    def member_add_learner(self, peer_urls: tuple[str, ...]) -> kv.Member:
        if any(member.is_learner for member in self.members.values()):
            raise errors.FailedPrecondition("the store says: too many learner members")
        number = max(self.members) + 1
        member = kv.Member(number, "", peer_urls, is_learner=True)
        self.members[number] = member
        return member

    def member_promote(self, number: int) -> None:
        member = self._member(number)
        if not member.is_learner:
            raise errors.FailedPrecondition("the store says: can only promote a learner")
        if not self.learner_ready:
            raise errors.FailedPrecondition("the store says: the learner is not in sync")
        self.members[number] = replace(member, is_learner=False)

    def member_remove(self, number: int) -> None:
        self._member(number)
        del self.members[number]

    def member_update(self, number: int, peer_urls: tuple[str, ...]) -> None:
        self.members[number] = replace(self._member(number), peer_urls=peer_urls)

    def _member(self, number: int) -> kv.Member:
        if number not in self.members:
            raise errors.NotFound("the store says: member not found")
        return self.members[number]

    def _lease(self, number: int) -> _Lease:
        if number not in self._leases:
            raise kv.LeaseNotFound(number)
        return self._leases[number]

    def _schedule(self, number: int, lease: _Lease) -> None:
        loop = asyncio.get_running_loop()
        lease.ends = monotonic() + lease.granted
        noticed = lease.ends + self.delay(self.faults.lease_lag)
        lease.timer = loop.call_at(noticed, self._end_lease, number)

    def _end_lease(self, number: int) -> None:
        lease = self._leases.pop(number, None)
        if lease is None:
            return
        if lease.timer is not None:
            lease.timer.cancel()
        self.state.lease_end(number)
        self.wake_watches()


class SimulatedKV:
    """A client. With `reachable` False it is disconnected; pending calls have unknown outcomes.

    `lag` delays the watches of this client, in addition to `Faults.lag`.
    """

    def __init__(self, server: SimulatedEtcd, member: int = 0) -> None:
        self._server = server
        self._member = member
        self.lag: Interval = (0.0, 0.0)
        self._reachable = True

    @property
    def member(self) -> int:
        """The member that serves this client."""
        return self._member or self._server.leader

    @property
    def reachable(self) -> bool:
        return self._reachable

    @reachable.setter
    def reachable(self, yes: bool) -> None:
        self._reachable = yes
        self._server.wake_watches()

    async def range(
        self,
        select: kv.Selector,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        serializable: bool = False,
    ) -> kv.RangeResult:
        state = self._server.state

        def read() -> kv.RangeResult:
            behind = self._server.rng.randint(0, self._server.faults.stale) * serializable
            past = max(state.revision - behind, state.compacted, 1) if behind else 0
            found = state.range(
                select,
                revision=revision or past,
                limit=limit,
                count_only=count_only,
            )
            return replace(found, revision=past) if past else found

        return await self._call(read, linearizable=not serializable)

    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        return await self._mutate(
            lambda: self._server.txn(compares, success, failure, self.member)
        )

    @asynccontextmanager
    async def watch(
        self, select: kv.Selector, *, start_revision: int
    ) -> AsyncIterator[kv.Watch]:
        if select == b"":
            raise errors.InvalidArgument("the store says: key is not provided")
        await self._call(lambda: None)
        watch = SimulatedWatch(self._server, self, kv.as_span(select), start_revision)
        self._server.watches.append(watch)
        try:
            yield watch
        finally:
            self._server.watches.remove(watch)

    async def lease_grant(self, ttl: int) -> kv.Lease:
        return await self._mutate(lambda: self._server.lease_grant(ttl, self.member))

    async def lease_keepalive(self, lease: int) -> int:
        return await self._call(lambda: self._server.lease_keepalive(lease))

    async def lease_revoke(self, lease: int) -> None:
        await self._mutate(lambda: self._server.lease_revoke(lease))

    async def compact(self, revision: int) -> None:
        await self._mutate(lambda: self._server.compact(revision))

    async def defragment(self) -> None:
        server = self._server
        await self._call(
            lambda: server.files.defragment(self.member, server.state.size), linearizable=False
        )

    async def usage(self) -> StoreUsage:
        files = self._server.files
        return StoreUsage(
            quota=files.quota,
            file=files.size(self.member),
            data=files.data,
            log=files.log,
        )

    async def disarm(self, member: int) -> None:
        await self._mutate(lambda: self._server.disarm(member))

    async def move_leader(self, member: int) -> None:
        await self._mutate(lambda: self._server.move_leader(member))

    async def status(self) -> kv.Status:
        server = self._server

        def read() -> kv.Status:
            return kv.Status(
                member=self.member,
                leader=server.leader if server.quorum else 0,
                version="3.6.0",
                db_size=server.files.size(self.member),
                db_size_in_use=server.files.data,
                is_learner=False,
                full=tuple(sorted(server.files.full)),
            )

        return await self._call(read, linearizable=False)

    async def member_list(self) -> tuple[kv.Member, ...]:
        members = self._server.members
        return await self._call(
            lambda: tuple(members[number] for number in sorted(members)), linearizable=False
        )

    async def member_add_learner(self, peer_urls: tuple[str, ...]) -> kv.Member:
        return await self._mutate(lambda: self._server.member_add_learner(peer_urls))

    async def member_promote(self, member: int) -> None:
        await self._mutate(lambda: self._server.member_promote(member))

    async def member_remove(self, member: int) -> None:
        await self._mutate(lambda: self._server.member_remove(member))

    async def member_update(self, member: int, peer_urls: tuple[str, ...]) -> None:
        await self._mutate(lambda: self._server.member_update(member, peer_urls))

    async def _call[T](self, action: Callable[[], T], *, linearizable: bool = True) -> T:
        """Run an idempotent call with simulated delays and faults."""
        await self._send_request(linearizable=linearizable)
        result = action()
        await asyncio.sleep(self._server.delay(self._server.faults.answer))
        if not self._reachable:
            raise errors.Unavailable("simulated: cut off before the answer")
        return result

    async def _mutate[T](self, action: Callable[[], T]) -> T:
        await self._send_request(linearizable=True)
        server = self._server
        if server.happens(server.faults.lost_request):
            raise kv.OutcomeUnknown("simulated: the request was lost")
        if server.happens(server.faults.late_request):
            late = server.delay(server.faults.late)
            asyncio.get_running_loop().call_later(late, _run_late, action)
            raise kv.OutcomeUnknown("simulated: the request is late")
        result = action()
        lost = server.happens(server.faults.lost_answer)
        await asyncio.sleep(server.delay(server.faults.answer))
        if lost or not self._reachable:
            raise kv.OutcomeUnknown("simulated: the answer was lost")
        return result

    async def _send_request(self, *, linearizable: bool) -> None:
        server = self._server
        await asyncio.sleep(server.delay(server.faults.request))
        if not self._reachable:
            raise errors.Unavailable("simulated: failed to connect")
        if linearizable and not server.quorum:
            raise errors.Unavailable("simulated: no leader")
        if server.happens(server.faults.unavailable):
            raise errors.Unavailable("simulated: refused")


def _run_late(action: Callable[[], object]) -> None:
    """Apply a late request, ignoring errors: no client awaits the response."""
    try:
        action()
    except errors.ClusterError:
        return


class SimulatedWatch:
    """A watch that reads the server's event log from its own revision."""

    def __init__(
        self, server: SimulatedEtcd, client: SimulatedKV, span: kv.Span, start: int
    ) -> None:
        self._server = server
        self._client = client
        self._span = span
        self._next = start
        self._reached = start - 1
        self._woken = asyncio.Event()

    def wake(self) -> None:
        self._woken.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> kv.WatchResponse:
        while True:
            self._raise_if_ended()
            if self._next <= self._server.state.revision:
                response = await self._read()
                if response is not None:
                    return response
            else:
                self._woken.clear()
                await self._woken.wait()

    def _raise_if_ended(self) -> None:
        if not (self._server.quorum and self._client.reachable):
            raise errors.Unavailable("simulated: the watch lost its leader")
        if self._next < self._server.state.compacted:
            raise kv.Compacted(self._server.state.compacted)

    async def _read(self) -> kv.WatchResponse | None:
        """Return the next events after the lag; None if none matches the key range."""
        server = self._server
        lag = server.delay(server.faults.lag) + server.delay(self._client.lag)
        if lag:
            await asyncio.sleep(lag)
            self._raise_if_ended()
        if server.happens(server.faults.broken_watch):
            raise errors.Unavailable("simulated: the watch broke")
        batch = server.rng.randint(1, WATCH_BATCH) if lag else WATCH_BATCH
        end = min(server.state.revision + 1, self._next + batch)
        events = tuple(
            event
            for revision in range(self._next, end)
            for event in server.state.events_at(revision)
            if self._span.contains(event.kv.key)
        )
        self._next = end
        if not events:
            return None
        self._reached = events[-1].kv.mod_revision
        return kv.WatchResponse(self._reached, events)

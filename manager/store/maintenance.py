"""Compacts and defragments this manager's etcd member, and recovers a full store.

History is compacted early when space is short. Members defragment one at a time, the Raft
leader last. After a NOSPACE alarm, this frees space and clears the alarm. It publishes the
member's usage to all managers (`Memory.store_usages`), and
`manager.cluster_objects.store_quota` rejects new objects when space is short.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import structlog
from msgspec.structs import replace

from manager.store.codec import encode
from manager.store.keys import DEFRAGMENTING_KEY, usage_key
from manager.store.kv import KV, Compacted, CreateRevisionIs, Put, Status
from manager.store.memory import Memory
from manager.store.usage_readings import UsageReadings
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.problems.store_usage import (
    DISK_RESERVE,
    MIN_RECLAIMED,
    StoreUsage,
    within_disk,
)

_log = structlog.get_logger(__name__)

CHECK_SECONDS = 5.0
NEARLY_FULL_CHECK_SECONDS = 1.0
MEASURE_SECONDS = 60.0
"""Interval for reading the quota and compacting history while there is enough space."""

NEARLY_FULL = 0.7  # of the quota; from here on, check more often and report smaller changes
NEARLY_FULL_REPORT_STEP = 0.01  # of the quota; report the usage again after such a change
REPORT_STEP = 0.25  # the same for a member with enough space

LEADER_CHECKS = 3
"""The Raft leader defragments last: after this many checks with no other member doing so."""

TURN_SECONDS = 300
QUIET_BYTES = 1 << 20
"""Defragmentation waits until less than this is written to the log between two checks."""

COMMIT_SECONDS = 0.2
"""Long enough for etcd to commit a write to its file, which it does every 0.1 s."""

MIN_FREE_BYTES = 64 << 10
FULL_AGAIN_SECONDS = 30.0
"""A repeated NOSPACE alarm within this time means that member's own file is too large."""


class Maintenance:
    """Maintains one etcd member.

    Args:
        me: this manager's node.
        lease: this manager's lease, to which its published usage is attached; None without one.
        free_disk: the free bytes of the disk that has the member's file.
    """

    def __init__(
        self,
        store: KV,
        memory: Memory,
        me: NodeID,
        lease: Callable[[], int | None],
        free_disk: Callable[[], int],
    ) -> None:
        self._store = store
        self._memory = memory
        self._me = me
        self._lease = lease
        self._free_disk = free_disk
        self._measured: StoreUsage | None = None
        self._readings = UsageReadings(memory, MEASURE_SECONDS)
        self._published: tuple[int, float] | None = None
        self._revisions: deque[tuple[float, int]] = deque()  # (time, the store's revision then)
        self._compacted = 0
        self._compacted_at = 0.0
        self._idle_checks = 0
        self._log_bytes = -QUIET_BYTES  # unknown until the first check
        self._disarmed: dict[int, float] = {}  # when each member's alarm was cleared
        self._was_full = False

    async def reconcile(self) -> float:
        return NEARLY_FULL_CHECK_SECONDS if await self.check() else CHECK_SECONDS

    async def check(self) -> bool:
        """Run any due maintenance. Return whether to check again soon."""
        status = await self._store.status()
        usage = await self._usage(status)
        self._memory.set_usage(self._me, usage)
        if status.full:
            await self._make_writable(status, usage)
            return True
        self._was_full = False
        nearly_full = usage.quota > 0 and usage.file >= NEARLY_FULL * usage.quota
        await self._publish(usage)
        await self._compact_if_due(
            usage, NEARLY_FULL_CHECK_SECONDS if nearly_full else MEASURE_SECONDS
        )
        due = usage.defragmentation_due and self._free_disk() >= usage.data + DISK_RESERVE
        if due and await self._is_quiet():
            await self._defragment_in_turn(status, usage)
        return nearly_full

    async def _is_quiet(self) -> bool:
        """Whether little was written since the last call.

        Defragmenting blocks the member, and under heavy writes it outlasts the manager's lease.
        A nearly full store throttles new objects, so a quiet period does come.
        """
        before, self._log_bytes = self._log_bytes, (await self._store.usage()).log
        return self._log_bytes - before < QUIET_BYTES

    async def _usage(self, status: Status) -> StoreUsage:
        """Return the usage from `status`, with a periodically refreshed quota."""
        if self._measured is None or self._readings.is_due():
            revision = self._memory.revision
            self._measured = await self._store.usage()
            self._readings.note(revision)
        usage = replace(self._measured, file=status.db_size, data=status.db_size_in_use)
        return within_disk(usage, self._free_disk())

    async def _publish(self, usage: StoreUsage) -> None:
        """Publish the usage under this manager's lease, more often when it is high."""
        lease, level = self._lease(), usage.file / max(usage.quota, 1)
        if lease is None:
            return
        if self._published is not None and self._published[0] == lease:
            step = (
                NEARLY_FULL_REPORT_STEP
                if max(level, self._published[1]) >= NEARLY_FULL
                else REPORT_STEP
            )
            if abs(level - self._published[1]) < step:
                return
        put = Put(usage_key(self._me).encode(), encode(usage), lease)
        await self._store.txn((), (put,))
        self._published = (lease, level)

    async def _compact_if_due(self, usage: StoreUsage, pause: float) -> None:
        """Compact a large history, keeping revisions that readers may still need."""
        now = monotonic()
        self._revisions.append((now, self._memory.revision))
        while len(self._revisions) > 1 and self._revisions[1][0] <= now - usage.reading_seconds:
            self._revisions.popleft()
        large = usage.data >= MIN_RECLAIMED or pause == NEARLY_FULL_CHECK_SECONDS
        if large and now >= self._compacted_at + pause:
            since, revision = self._revisions[0]
            if since <= now - usage.reading_seconds:
                await self._compact(revision)
                self._compacted_at = now

    async def _compact(self, revision: int) -> bool:
        """Compact up to a revision. Return False if that was already done."""
        if revision <= self._compacted:
            return False
        with suppress(Compacted):
            await self._store.compact(revision)
        self._compacted = revision
        return True

    # -- defragmenting -----------------------------------------------------------------------

    async def _defragment_in_turn(self, status: Status, usage: StoreUsage) -> None:
        """Defragment if no other member is. The Raft leader steps down first."""
        busy = await self._store.range(DEFRAGMENTING_KEY, count_only=True)
        self._idle_checks = 0 if busy.count else self._idle_checks + 1
        others = [
            member.id
            for member in await self._store.member_list()
            if not member.is_learner and member.id != status.member
        ]
        leads = bool(others) and status.leader == status.member
        if busy.count or (leads and self._idle_checks < LEADER_CHECKS):
            return
        async with self._turn() as mine:
            if mine and (not leads or await self._hand_over(others)):
                await self._defragment(usage)

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[bool]:
        """Try to take the defragmentation lock. Yields whether that succeeded."""
        lease = (await self._store.lease_grant(TURN_SECONDS)).id
        try:
            taken = await self._store.txn(
                (CreateRevisionIs(DEFRAGMENTING_KEY, 0),),
                (Put(DEFRAGMENTING_KEY, self._me.encode(), lease),),
            )
            yield taken.succeeded
        finally:
            await self._store.lease_revoke(lease)

    async def _hand_over(self, others: list[int]) -> bool:
        """Transfer Raft leadership, because a blocked leader renews no leases."""
        for member in others:
            try:
                await self._store.move_leader(member)
            except ClusterError as error:
                _log.info("cannot hand over Raft leadership", member=member, reason=str(error))
            else:
                return True
        return False

    async def _defragment(self, usage: StoreUsage) -> None:
        """Defragment this member, once it has caught up with the Raft leader.

        A member that is behind may get the leader's snapshot meanwhile, which can corrupt its
        file before etcd 3.5.23. A linearizable read returns only when it has caught up.
        """
        await self._store.range(DEFRAGMENTING_KEY, count_only=True)
        begun = monotonic()
        await self._store.defragment()
        self._idle_checks = 0
        _log.info(
            "store defragmented",
            before=usage.file,
            after=(await self._store.status()).db_size,
            seconds=round(monotonic() - begun, 2),
        )

    # -- a full store ------------------------------------------------------------------------

    async def _make_writable(self, status: Status, usage: StoreUsage) -> None:
        """Free space and clear the alarms, so that etcd accepts writes again.

        Until then not even a lock can be written, so the Raft leader's manager does this. If
        another member's file is too large, leadership is transferred to that member.
        """
        if status.leader != status.member:
            return
        if not self._was_full:
            _log.warning("store is full, freeing space", usage=str(usage))
            self._was_full = True
        if await self._compact(self._memory.revision):
            # etcd counts the freed pages only after the next write, and clearing the alarm is
            # the only write that a full store accepts.
            for member in status.full:
                await self._store.disarm(member)
            await asyncio.sleep(COMMIT_SECONDS)
        usage = await self._store.usage()
        if usage.free_pages > usage.quota / 100:
            await self._defragment(usage)
            usage = await self._store.usage()
        now = monotonic()
        for member in status.full:
            cleared_at = self._disarmed.get(member)
            if (
                cleared_at is not None
                and member != status.member
                and now < cleared_at + FULL_AGAIN_SECONDS
            ):
                del self._disarmed[member]
                await self._store.move_leader(member)
                return
        if usage.quota and usage.file + MIN_FREE_BYTES >= usage.quota:
            _log.debug("store full of objects, some must be removed", usage=str(usage))
            return
        for member in status.full:
            await self._store.disarm(member)
            self._disarmed[member] = now

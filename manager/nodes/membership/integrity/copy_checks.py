"""Compares the copies of the store: at the start, regularly, and before a copy is passed on."""

import asyncio
from contextlib import suppress
from typing import NoReturn

from manager.nodes.membership.etcd_member import StoreDamaged
from manager.nodes.membership.integrity import problems
from manager.nodes.membership.integrity.comparison import Comparison, Copies, MajorityVote
from manager.nodes.membership.integrity.digests import HashedKV
from manager.store.keys import CLUSTER
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.errors import Unavailable
from shoal.model.store_health import COPIES_DIFFER, DAMAGED

INTERVAL_SECONDS = 30.0
MAX_INTERVAL_SECONDS = 600.0
AGAIN_SECONDS = 5.0
"""The first interval after a start at which no majority could be asked."""
_IDLE_FACTOR = 500
"""A large store is compared less often: its digests take at most this fraction of the time."""
_QUORUM_POLL_SECONDS = 0.2


class CopyChecks:
    """Call `at_start`, then `run`. Both raise `StoreDamaged` if this copy is outvoted."""

    def __init__(
        self, kv: HashedKV, copies: Copies, reports: HostProblems, hostname: str
    ) -> None:
        self._kv = kv
        self._copies = copies
        self._reports = reports
        self._hostname = hostname
        self._pause = INTERVAL_SECONDS
        self._wanted = asyncio.Event()
        self._finished = asyncio.Condition()
        self._last: Comparison | None = None
        self._fresh_until = float("-inf")

    async def at_start(self) -> None:
        """Wait for a quorum, without which a manager cannot serve anyway, and compare."""
        while True:
            with suppress(Unavailable):
                found = await self._copies.compare(is_starting=True)
                has_cluster = (await self._kv.range(CLUSTER.encode(), count_only=True)).count
                break
            await asyncio.sleep(_QUORUM_POLL_SECONDS)
        await self._judge(found)
        if not has_cluster:
            raise StoreDamaged("The store lacks the cluster's own record")
        await asyncio.to_thread(self._reports.end, DAMAGED)
        if found.verdict is not MajorityVote.SOUND:
            self._pause = AGAIN_SECONDS

    async def run(self) -> NoReturn:
        while True:
            await wait_for_event(self._wanted, self._pause)
            self._wanted.clear()
            began, found = monotonic(), None
            with suppress(Unavailable):  # no quorum
                found = await self._copies.compare()
            if found is not None:
                await self._judge(found)
            pause = max(INTERVAL_SECONDS, _IDLE_FACTOR * (found.seconds if found else 0))
            self._pause = min(pause, MAX_INTERVAL_SECONDS)
            # A slow comparison stays fresh for long enough that a caller's retry gets it.
            self._last, self._fresh_until = found, began + 4 * (monotonic() - began)
            async with self._finished:
                self._finished.notify_all()

    async def confirm(self) -> None:
        """Return after a fresh comparison that has not outvoted this copy."""
        asked = monotonic()
        async with self._finished:
            while self._fresh_until < asked:
                self._wanted.set()
                await self._finished.wait()

    async def require_agreement(self, without: str = "") -> None:
        """Raise `Unavailable` if the voters' copies differ, apart from the node `without`.

        A new member copies the Raft leader's data. If that is damaged, the two would outvote an
        intact copy.
        """
        await self.confirm()
        differing = self._last.differing if self._last is not None else {}
        if names := sorted(name for node, name in differing.items() if node != without):
            raise Unavailable(
                f"the copy of the store on {self._hostname} differs from that on"
                f" {', '.join(names)}: see `shoal status`",
                retry_after=AGAIN_SECONDS,
            )

    async def acknowledged(self, member: int) -> int:
        """Return the Raft entry that another member's copy must have; 0 if unknown."""
        return await self._kv.acknowledged(member)

    async def _judge(self, found: Comparison) -> None:
        if found.verdict is MajorityVote.OUTVOTED:
            others = ", ".join(sorted(found.differing.values()))
            raise StoreDamaged(
                f"At revision {found.revision}, its content differs from that on {others}"
            )
        if found.verdict is MajorityVote.UNDECIDED:
            problem = problems.copies_differ(self._hostname, found)
            await asyncio.to_thread(self._reports.report, problem)
        elif found.verdict is MajorityVote.SOUND:
            await asyncio.to_thread(self._reports.end, COPIES_DIFFER)

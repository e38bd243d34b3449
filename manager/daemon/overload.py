"""Makes the managers more patient while they are overloaded, so that overload slows them only.

Each change of leader cancels work and begins it again, which adds load. So leases get longer
while this manager stalls, and after leaders have lost theirs. A leader that resigns, crashes or
loses power records no loss, so the next failover is as fast as the first.
"""

import asyncio
import math

import structlog

from manager.daemon.leader import PROBE_LIMIT
from manager.state.keyed_changes import put
from manager.store.commit import Commit
from manager.store.keys import RESTARTING_KEY
from manager.store.kv import KV
from manager.store.lease import SHORT_TTL
from manager.store.memory import Memory
from manager.store.single_manager import SingleManager
from shoal.common.aio.stalls import stalled_since
from shoal.common.clock import Clock, monotonic
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.nodes.leader_losses import RECENT, LeaderLoss, LeaderLosses
from shoal.model.shutdowns import NodeShutdown

_log = structlog.get_logger(__name__)

_TTLS = (SHORT_TTL, 10, 20)
"""The seconds of a lease at each level of overload."""
_STALL_WINDOW, _STALL_LEVELS = 120.0, (2.0, 10.0)
"""Each level begins with so many seconds of stalls within the window."""
_LOSS_LEVELS = (2, 3)
_MAX_PROBE_LIMIT = 5.0
_KEPT_LOSSES = 20
_RETRY_SECONDS = 1.0


class Steadiness:
    """Implements `manager.daemon.leader.Patience`, and stores this manager's losses."""

    def __init__(
        self, kv: KV, memory: Memory, commit: Commit, clock: Clock, me: NodeID
    ) -> None:
        self._kv = kv
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._me = me
        self._started = math.inf  # the stalls of the startup do not count
        self._unstored: asyncio.Queue[LeaderLoss] = asyncio.Queue()
        self._is_sole_manager = SingleManager(memory, me)

    def is_sole_manager(self) -> bool:
        return self._is_sole_manager()

    def session_ttl(self) -> int:
        """Return the seconds of the lease for this manager's sessions."""
        stalled = stalled_since(max(self._started, monotonic() - _STALL_WINDOW))
        return _TTLS[sum(stalled >= level for level in _STALL_LEVELS)]

    def leader_ttl(self) -> int:
        losses = len(self._recent())
        return max(self.session_ttl(), _TTLS[sum(losses >= level for level in _LOSS_LEVELS)])

    def probe_limit(self) -> float:
        mistakes = sum(loss.was_deposed for loss in self._recent())
        return min(PROBE_LIMIT * 2.0 ** max(mistakes - 1, 0), _MAX_PROBE_LIMIT)

    def is_overloaded(self) -> bool:
        """Whether this manager has stalled lately, or leaders keep losing their leases."""
        return self.leader_ttl() > SHORT_TTL

    def note_loss(self, *, was_deposed: bool) -> None:
        # A host that reboots may have been needed for the quorum.
        if not self._memory.all_keyed(NodeShutdown):
            loss = LeaderLoss(node=self._me, at=self._clock.now(), was_deposed=was_deposed)
            self._unstored.put_nowait(loss)

    async def run(self) -> None:
        """Store each loss as soon as the store responds, until cancelled."""
        self._started = min(self._started, monotonic())
        while True:
            loss = await self._unstored.get()
            while not await self._store(loss):  # noqa: ASYNC110 - retries a write
                await asyncio.sleep(_RETRY_SECONDS)

    async def _store(self, loss: LeaderLoss) -> bool:
        """Add a loss, unless a manager restarts for an upgrade; return False to try again."""
        try:
            restarting = await self._kv.range(RESTARTING_KEY, count_only=True)
            await self._memory.wait_for(restarting.revision)
            if restarting.count or loss in (recent := self._recent()):
                return True
            now, losses = self._clock.now(), sorted((*recent, loss), key=lambda one: one.at)
            record = LeaderLosses(
                id=LeaderLosses.id_for(RECENT),
                created_at=now,
                updated_at=now,
                losses=tuple(losses[-_KEPT_LOSSES:]),
            )
            group = Group((put(self._memory, record),), "a leader lost the leadership")
            return not (await self._commit.write([group])).conflicts
        except Unavailable as error:
            _log.info("loss of the leadership not stored yet", reason=str(error))
            return False

    def _recent(self) -> tuple[LeaderLoss, ...]:
        record = self._memory.keyed(LeaderLosses, RECENT)
        return record.recent(self._clock.now()) if record is not None else ()

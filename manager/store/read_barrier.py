"""Ensures that a read from the in-memory copy sees the current state.

A linearizable, count-only read gets the store's revision, and the caller waits until memory
reaches it. Concurrent callers share a read, but never one that began before their call. A sole
manager (`single_manager`) skips the read, since it acknowledges writes only once they are in
memory.
"""

import asyncio
from collections.abc import Awaitable, Callable

from manager.store import kv
from manager.store.growing_timeout import GrowingTimeout
from shoal.common.aio.stalls import awake_timeout
from shoal.model import errors

NO_LEADER = (
    "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too "
    "few managers are online. Make sure more than half of the managers are online."
)

TIMEOUT_SECONDS = 3.0
"""After this time, a caller gets Docker's "no leader" error."""

RETRY_SECONDS = 0.1

ATTEMPT_SECONDS = 1.0
"""The timeout of one read. If etcd loses its Raft leader, it may never respond."""

_PROBE = b"\0"
"""An unused key. Counting it costs only a quorum round trip."""


class _Round:
    """Callers that share one read. `revision` is 0 until it is done."""

    def __init__(self) -> None:
        self.revision = 0


def _never() -> bool:
    return False


class ReadBarrier:
    """Waits until memory shows the current state.

    Args:
        wait_for_revision: returns once memory has a revision.
        is_sole_writer: whether no other manager can write to the store.
        timeout: seconds until `wait` fails.
    """

    def __init__(
        self,
        store: kv.KV,
        wait_for_revision: Callable[[int], Awaitable[None]],
        is_sole_writer: Callable[[], bool] = _never,
        *,
        timeout: float = TIMEOUT_SECONDS,
    ) -> None:
        self._store = store
        self._wait_for_revision = wait_for_revision
        self._timeout = timeout
        self._is_sole_writer = is_sole_writer
        self._reads = GrowingTimeout(ATTEMPT_SECONDS)
        self._required = 0
        self._next_round = _Round()
        # Held during a read, so that later callers are collected in the next round
        # (test_callers_during_a_read_share_the_next_one).
        self._reading = asyncio.Lock()

    def require(self, revision: int) -> None:
        """Make later calls wait for a write that is not in memory yet."""
        self._required = max(self._required, revision)

    async def wait(self) -> int:
        """Wait until memory shows the current state. Return a revision that it has reached.

        Raises `Unavailable` with Docker's message if that takes longer than the timeout.
        """
        if not self._required and self._is_sole_writer():
            return 0
        try:
            async with awake_timeout(self._timeout):
                revision = (
                    self._required if self._is_sole_writer() else await self._shared_read()
                )
                await self._wait_for_revision(revision)
        except TimeoutError as error:
            raise errors.Unavailable(NO_LEADER, retry_after=1.0) from error
        return revision

    async def _shared_read(self) -> int:
        mine = self._next_round
        async with self._reading:
            if not mine.revision:
                # The first caller of a round reads; if it was cancelled, the next one. One turn
                # of the event loop lets callers join that come at the same moment.
                await asyncio.sleep(0)
                if self._next_round is mine:
                    self._next_round = _Round()
                mine.revision = await self._present_revision()
        return mine.revision

    async def _present_revision(self) -> int:
        """Retry until the store returns its revision. The caller sets the timeout."""
        while True:
            try:
                async with self._reads.attempt():
                    found = await self._store.range(_PROBE, count_only=True)
            except TimeoutError, errors.Unavailable:
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return found.revision

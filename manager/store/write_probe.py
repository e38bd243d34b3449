"""Finds out whether the store takes writes. A member may answer reads while its disk hangs."""

import asyncio
from functools import partial

from manager.store import kv
from manager.store.commit import IMPOSSIBLE_REVISION, OUTCOME_SECONDS
from manager.store.memory import Memory
from manager.store.mutation import ATTEMPT_SECONDS
from shoal.common.aio.hedged_requests import hedged
from shoal.common.aio.stalls import awake_timeout
from shoal.model.errors import ClusterError, Unavailable

_KEY = b"write probe"
_RETRY_SECONDS = 0.5


async def probe_write(store: kv.KV, memory: Memory) -> ClusterError | None:
    """Return why a test write fails for as long as a user's write would wait; else None.

    The transaction goes through Raft and onto the disks, but its compare fails. So it makes no
    revision, and wakes no watcher. Another write that is stored meanwhile counts as a success.
    """
    never, put = kv.ModRevisionIs(_KEY, IMPOSSIBLE_REVISION), kv.Put(_KEY, b"")
    revision = memory.revision
    failure: ClusterError = Unavailable("the store did not answer a write in time")
    try:
        async with awake_timeout(OUTCOME_SECONDS):
            while True:
                try:
                    await hedged(partial(store.txn, (never,), (put,)), ATTEMPT_SECONDS)
                except kv.NoSpace as error:
                    return error
                except ClusterError as error:
                    failure = error
                else:
                    return None
                await asyncio.sleep(_RETRY_SECONDS)
    except TimeoutError:
        return None if memory.revision > revision else failure

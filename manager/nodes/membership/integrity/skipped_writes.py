"""Gets etcd past the end of a write-ahead log that is shorter than its database.

The database records the index of the last entry that it contains. If a disk has lost the end of
the log, new writes get indexes up to that one again, and etcd skips them without a response.
Reads work and no data is lost, but no lease is granted, so no agent gets a session.
"""

import asyncio
from contextlib import suppress

import structlog

from manager.store.kv import KV, DeleteRange
from manager.store.raft_log import NO_KEY
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.stalls import awake_timeout
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_WAIT_SECONDS = 0.25
_GROWTH, _MAX_WRITES = 4, 512


async def use_up_skipped_entries(kv: KV) -> None:
    """Write empty entries for as long as etcd skips them. Otherwise, this writes only one."""
    writes, skipped = 1, 0
    with suppress(ClusterError):  # `EtcdWatch` reports an etcd that does not respond
        while await _are_skipped(kv, writes):
            skipped += writes
            writes = min(_GROWTH * writes, _MAX_WRITES)
    if skipped:
        _log.warning(
            "etcd skipped writes, because its write-ahead log was shorter than its database",
            writes=skipped,
        )


async def _are_skipped(kv: KV, writes: int) -> bool:
    """Whether etcd applies so many writes and answers none. A slow etcd applies them late."""
    before = await kv.status()
    answered = asyncio.Event()
    if before.leader != before.member:
        return False

    async def write() -> None:
        with suppress(ClusterError):  # a refusal is an answer too
            await kv.txn((), (DeleteRange(NO_KEY),))
        answered.set()

    async def is_answered() -> bool:
        with suppress(TimeoutError):
            async with awake_timeout(_WAIT_SECONDS):
                await answered.wait()
        return answered.is_set()

    async with alongside(*(write() for _ in range(writes))):
        if await is_answered():
            return False
        applied = (await kv.status()).applied - before.applied
        return applied >= writes and not await is_answered()

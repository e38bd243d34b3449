"""Sends transactions with a timeout, and resolves the outcome of those that time out.

If etcd loses its Raft leader, it responds to some requests after 6 to 7 s and to some never. So
each transaction times out after `ATTEMPT_SECONDS`. It may then have happened, or may still
happen, so a blind retry could apply it twice. Writes that are idempotent, because they compare
what they replace, use only `attempt`.

Other writes use `Mutations`, whose transactions each create a unique, leased marker key if it
is absent. After a timeout, the writer tries to create that key itself: if it exists, the
transaction happened; otherwise it no longer can.
"""

import asyncio

import structlog

from manager.store import kv
from manager.store.growing_timeout import GrowingTimeout
from manager.store.keys import mutation_key
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource

_log = structlog.get_logger(__name__)

ATTEMPT_SECONDS = 1.0
"""The timeout of one transaction."""

RETRY_SECONDS = 0.1

# A key is kept for 10 to 20 minutes: a lease lives for 20, and the writes of the first 10 share
# it.
LEASE_SECONDS = 1200
LEASE_SHARED_SECONDS = 600.0

_DONE = b"done"
_ABANDONED = b"abandoned"


async def attempt(
    store: kv.KV,
    compares: tuple[kv.Compare, ...],
    ops: tuple[kv.Op, ...],
    limit: GrowingTimeout | None = None,
) -> kv.TxnResult:
    """Send one transaction. Raises `OutcomeUnknown` on a timeout."""
    try:
        async with limit.attempt() if limit else awake_timeout(ATTEMPT_SECONDS):
            return await store.txn(compares, ops)
    except TimeoutError as error:
        raise kv.OutcomeUnknown("the store did not answer a write in time") from error


class Mutations:
    """Sends transactions, and after a timeout finds out whether they were applied."""

    def __init__(self, store: kv.KV, ids: IdSource) -> None:
        self._store = store
        self._ids = ids
        self._lease = 0
        self._lease_until = 0.0
        self._reads = GrowingTimeout(ATTEMPT_SECONDS)
        self._writes = GrowingTimeout(ATTEMPT_SECONDS)
        self._grants = GrowingTimeout(ATTEMPT_SECONDS)

    async def txn(
        self, compares: tuple[kv.Compare, ...], ops: tuple[kv.Op, ...]
    ) -> kv.TxnResult:
        """Send a transaction, and wait without a time limit for its outcome.

        Raises `Unavailable` if the transaction has not happened and never will.
        """
        try:
            return await self._txn_with_key(compares, ops)
        except kv.NoSpace:
            if any(isinstance(op, kv.Put) for op in ops):
                raise
            # A full store accepts only deletions, so omit the mutation key. The transaction
            # compares what it deletes, so it cannot happen twice.
            return await attempt(self._store, compares, ops)

    async def _txn_with_key(
        self, compares: tuple[kv.Compare, ...], ops: tuple[kv.Op, ...]
    ) -> kv.TxnResult:
        key = mutation_key(self._ids.new()).encode()
        absent = kv.CreateRevisionIs(key, 0)
        while True:
            mark = kv.Put(key, _DONE, await self._shared_lease())
            try:
                return await attempt(
                    self._store, (*compares, absent), (*ops, mark), self._writes
                )
            except kv.LeaseNotFound:
                self._lease = 0
            except kv.OutcomeUnknown as error:
                _log.warning("outcome of a write unknown", mutation=key, reason=str(error))
                return await self._settle(key, error)

    async def _settle(self, key: bytes, cause: kv.OutcomeUnknown) -> kv.TxnResult:
        """Retry until the write's outcome is known. The caller sets the timeout."""
        while True:
            try:
                entry = await self._read_or_abandon(key)
            except kv.LeaseNotFound:
                self._lease = 0
            except Unavailable as error:
                _log.debug(
                    "cannot find out yet whether a write happened",
                    mutation=key,
                    reason=str(error),
                )
                await asyncio.sleep(RETRY_SECONDS)
            else:
                if entry is None or entry.value != _DONE:
                    raise Unavailable("the store did not take a write in time") from cause
                return kv.TxnResult(succeeded=True, revision=entry.mod_revision)

    async def _read_or_abandon(self, key: bytes) -> kv.KeyValue | None:
        """Return a transaction's marker key; if absent, create it to block the write."""
        try:
            async with self._reads.attempt():
                there = await self._store.range(key)
        except TimeoutError as error:
            raise Unavailable("the store did not answer in time") from error
        if there.kvs:
            return there.kvs[0]
        mark = kv.Put(key, _ABANDONED, await self._shared_lease())
        taken = await attempt(
            self._store, (kv.CreateRevisionIs(key, 0),), (mark,), self._writes
        )
        if not taken.succeeded:
            raise Unavailable("the write arrived while its outcome was being checked")
        return None

    async def _shared_lease(self) -> int:
        now = monotonic()
        if not self._lease or now >= self._lease_until:
            try:
                async with self._grants.attempt():
                    self._lease = (await self._store.lease_grant(LEASE_SECONDS)).id
            except (TimeoutError, kv.OutcomeUnknown) as error:
                # A lease that was created anyway will expire, and nothing else was written.
                raise Unavailable("the store did not grant a lease in time") from error
            self._lease_until = now + LEASE_SHARED_SECONDS
        return self._lease

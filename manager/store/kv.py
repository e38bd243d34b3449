"""The interface to the store: bytes, revisions, transactions, watches, leases, members.

It uses etcd's terms and knows nothing of objects (`codec`, `keys`), nor of when to read and
write (`feed`, `commit`, `read_barrier`, `election`). There are two implementations,
`etcd.EtcdKV` for a real etcd and `tests.doubles.simulated_store` in memory; both pass
`tests/contract/test_kv.py`.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol, Self

from msgspec import Struct

from shoal.model import errors
from shoal.model.problems.store_usage import StoreUsage

MAX_TXN_OPS = 4096
MAX_REQUEST_BYTES = 4_194_304


class OutcomeUnknown(errors.Unavailable):
    """A write got no response: it may have happened, or may still happen."""


class NoSpace(errors.Unavailable, errors.ResourceExhausted):
    """The store is full. It accepts only deletions; this write did not happen."""


class Compacted(errors.ClusterError):
    """The history before `revision` is compacted: list all keys again, then watch.

    Raised only within the store; `feed` and `election` handle it.
    """

    def __init__(self, revision: int) -> None:
        super().__init__(f"the store's history before revision {revision} has been compacted")
        self.revision = revision


class LeaseNotFound(errors.NotFound):
    """The lease has expired or was revoked, and all its keys are deleted."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"lease {lease:016x} not found: it has expired or was revoked")
        self.lease = lease


class KeyValue(Struct, frozen=True, gc=False):
    """A key at some revision. For a deleted key, only `key` and `mod_revision` are set."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Span(Struct, frozen=True, gc=False):
    """All keys with `start <= key < end`; an empty `end` means no limit."""

    start: bytes
    end: bytes = b""

    def contains(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)


class Prefix(Struct, frozen=True, gc=False):
    """All keys that begin with `value`; `Prefix(b"")` selects all keys."""

    value: bytes


Selector = bytes | Prefix | Span
"""One key, all keys with a prefix, or a range of keys."""


def span_of(prefix: Prefix) -> Span:
    """Return the range of all keys with a prefix.

    >>> span_of(Prefix(b"task/"))
    Span(start=b'task/', end=b'task0')
    """
    head = prefix.value.rstrip(b"\xff")
    if not head:
        return Span(prefix.value)
    return Span(prefix.value, head[:-1] + bytes([head[-1] + 1]))


def as_span(select: Selector) -> Span:
    """Return any selector as a range of keys."""
    match select:
        case bytes():
            return Span(select, select + b"\0")
        case Prefix():
            return span_of(select)
        case Span():
            return select


class ModRevisionIs(Struct, frozen=True, gc=False):
    """Condition: the key was last written at `revision` (0: it does not exist)."""

    key: bytes
    revision: int


class CreateRevisionIs(Struct, frozen=True, gc=False):
    """Condition: all selected keys were created at `revision` (0: none exists).

    With a prefix and 0, it checks that an object has no references.
    """

    select: Selector
    revision: int


class ValueIs(Struct, frozen=True, gc=False):
    """Condition: the key exists and has this value."""

    key: bytes
    value: bytes


Compare = ModRevisionIs | CreateRevisionIs | ValueIs


class Put(Struct, frozen=True, gc=False):
    """Write a key. Without `lease` it is detached from its earlier lease."""

    key: bytes
    value: bytes
    lease: int = 0


class DeleteRange(Struct, frozen=True, gc=False):
    """Delete the selected keys, if there are any."""

    select: Selector


class Get(Struct, frozen=True, gc=False):
    """Read inside a transaction. It sees the writes of earlier operations."""

    select: Selector


Op = Put | DeleteRange | Get


class Written(Struct, frozen=True, gc=False):
    """The response to a `Put`."""


class Deleted(Struct, frozen=True, gc=False):
    """The response to a `DeleteRange`: the number of deleted keys."""

    count: int


class RangeResult(Struct, frozen=True, gc=False):
    """The result of a read, sorted by key.

    Attributes:
        revision: the store's revision at the time of the read, also if an older one was read.
        count: the number of selected keys, whatever the `limit`.
        more: whether `limit` left keys out.
    """

    revision: int
    kvs: tuple[KeyValue, ...]
    count: int
    more: bool = False


Response = Written | Deleted | RangeResult


class TxnResult(Struct, frozen=True, gc=False):
    """A transaction's result; `revision` is the store's revision after it."""

    succeeded: bool
    revision: int
    responses: tuple[Response, ...] = ()


class Event(Struct, frozen=True, gc=False):
    """A key was written or deleted."""

    kv: KeyValue
    deleted: bool = False


class WatchResponse(Struct, frozen=True, gc=False):
    """A batch of watch events; all events up to `revision` have now been delivered.

    A response without events only reports progress. `revision` comes from the events: while a
    watch catches up, etcd's header already has the current revision, and resuming from there
    would skip events.
    """

    revision: int
    events: tuple[Event, ...] = ()


class Lease(Struct, frozen=True, gc=False):
    """A new lease. `ttl`, in seconds, may be longer than requested, but not shorter."""

    id: int
    ttl: int


class Status(Struct, frozen=True, gc=False):
    """The status of the responding etcd member.

    Attributes:
        leader: the id of the member that leads the Raft group; 0 if there is none.
        full: members with a NOSPACE alarm. While there is one, all members reject writes.
        applied: the index of the last Raft entry that the member has applied.
    """

    member: int
    leader: int
    version: str
    db_size: int
    db_size_in_use: int
    is_learner: bool
    full: tuple[int, ...] = ()
    applied: int = 0


class Member(Struct, frozen=True, gc=False):
    """A member of the Raft group. `name` is empty until it has started for the first time."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    is_learner: bool = False


class Watch(Protocol):
    """An open watch. Iterate over it; it ends only with an error.

    Raises:
        Compacted: the history from the start revision on is gone.
        Unavailable: the stream broke, or the member lost its Raft leader. Open a new watch from
            the last response's revision + 1.
    """

    def __aiter__(self) -> Self: ...

    async def __anext__(self) -> WatchResponse: ...


class KV(Protocol):
    """A linearizable store of bytes, with one revision counter for all keys.

    *Revisions.* The counter starts at 1 and never goes back. Each transaction that writes
    anything raises it by one, no matter how many keys it writes.

    *Deadlines.* Callers set their own (`asyncio.timeout`). Each call also has one, after which
    it raises `Unavailable`. If a write is cancelled or reaches the caller's timeout, its
    outcome is unknown, as after `OutcomeUnknown`.

    *Errors.* After `OutcomeUnknown` a write may or may not have happened, so do not simply
    repeat it. After any other `Unavailable` nothing happened, and repeating is safe.
    `InvalidArgument`: an empty key, a key written twice in one branch, more operations or bytes
    than the server allows, or a future revision. `Compacted`, `LeaseNotFound` and `NoSpace`
    describe themselves.
    """

    async def range(
        self,
        select: Selector,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        serializable: bool = False,
    ) -> RangeResult:
        """Read keys; by default linearizably, so the result is not older than the call.

        Args:
            select: the keys.
            revision: read the state at this earlier revision.
            limit: the largest number of keys; 0 means all.
            count_only: only count the keys.
            serializable: read only from this member. This works without a quorum, but may be
                stale.
        """
        ...

    async def txn(
        self,
        compares: tuple[Compare, ...],
        success: tuple[Op, ...],
        failure: tuple[Op, ...] = (),
    ) -> TxnResult:
        """Run `success` if all compares hold, otherwise `failure`; atomically, at one revision.

        No key may be written twice in a branch, nor written and deleted.
        """
        ...

    def watch(
        self, select: Selector, *, start_revision: int
    ) -> AbstractAsyncContextManager[Watch]:
        """Watch the selected keys for changes from `start_revision` (at least 1) on.

        A watch has one selector, because etcd would split a transaction's events across
        several. Entering waits for the server's confirmation, since the first event may never
        come.
        """
        ...

    async def lease_grant(self, ttl: int) -> Lease:
        """Create a lease. After `OutcomeUnknown` an unused one may exist until it expires.

        The server's minimum is 1.5 election timeouts, rounded up to whole seconds: 1 s with a
        timeout of 500 ms, 2 s with etcd's default of 1 s.
        """
        ...

    async def lease_keepalive(self, lease: int) -> int:
        """Renew a lease and return its TTL in seconds. Idempotent."""
        ...

    async def lease_revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys, at one revision."""
        ...

    async def compact(self, revision: int) -> None:
        """Delete the history before `revision`; return once this member has done it.

        `usage` shows the effect soon after. Raises `Compacted` if it was done before.
        """
        ...

    async def defragment(self) -> None:
        """Shrink this member's database file. This blocks the member."""
        ...

    async def usage(self) -> StoreUsage:
        """Return how full this member is; works without a quorum."""
        ...

    async def disarm(self, member: int) -> None:
        """Clear a member's NOSPACE alarm until the next write to a full store. Idempotent."""
        ...

    async def move_leader(self, member: int) -> None:
        """Transfer Raft leadership to a member. Only the leader accepts this."""
        ...

    async def status(self) -> Status:
        """Return this member's status; works without a quorum."""
        ...

    async def member_list(self) -> tuple[Member, ...]:
        """Return the members known to this member, sorted by ID. May be stale."""
        ...

    async def member_add_learner(self, peer_urls: tuple[str, ...]) -> Member:
        """Add a member without a vote. etcd 3.4 allows one at a time (`FailedPrecondition`)."""
        ...

    async def member_promote(self, member: int) -> None:
        """Give a learner a vote. Raises `FailedPrecondition` until it has caught up."""
        ...

    async def member_remove(self, member: int) -> None:
        """Remove a member. Raises `FailedPrecondition` if that would endanger the quorum."""
        ...

    async def member_update(self, member: int, peer_urls: tuple[str, ...]) -> None:
        """Replace a member's peer addresses."""
        ...


_FIRST_PAGE = 20
_PAGE_BYTES = 2 << 20
_LARGE_VALUES = {
    b"shoal/app-version/": 16,
    b"shoal/config/": 16,
    b"shoal/secret/": 16,
    b"shoal/service/": 64,
    b"shoal/spec/": 64,
}
"""Maximum keys per page for tables with large values. etcd cannot limit a response's bytes, and
value sizes differ between tables.
"""
_EDGES = [edge for table in _LARGE_VALUES for edge in (table, table[:-1] + b"0")]


async def pages(
    kv: KV, select: Selector, *, size: int = 2000, revision: int = 0
) -> AsyncIterator[RangeResult]:
    """Read many keys in pages that all show the same revision.

    A page has up to `size` keys, and fewer if values are large, since decoding a page blocks
    the event loop. Unless `revision` is given, the first page's is shown; watch from there + 1.
    Raises `Compacted` if reading takes longer than the history is kept.
    """
    span, limit = as_span(select), min(size, _FIRST_PAGE)
    page = await kv.range(span, limit=limit, revision=revision)
    shown = revision or page.revision
    yield page
    if not page.more:
        return
    start = page.kvs[-1].key + b"\0"
    edges = sorted(edge for edge in _EDGES if edge > start and span.contains(edge))
    for end in (*edges, span.end):
        most = min(
            [size, *(n for table, n in _LARGE_VALUES.items() if start.startswith(table))]
        )
        while True:
            held = sum(len(entry.value) for entry in page.kvs) or 1
            limit = max(1, min(most, limit * 4, limit * _PAGE_BYTES // held))
            page = await kv.range(Span(start, end), limit=limit, revision=shown)
            if page.kvs:
                yield page
            if not page.more:
                break
            start = page.kvs[-1].key + b"\0"
        start, limit = end, 2

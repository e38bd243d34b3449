"""Group commit: concurrent creations share a transaction, and so do concurrent removals.

Requests that arrive during a write are collected for the next one. Each caller gets the outcome
of its own group. All compares of a transaction see the state before it, so groups share one
only if none can invalidate another's compares:

* Creations can conflict only through guard keys, which `commit` keeps apart.
* A removal compares its own objects, and that nothing refers to them. Other removals add no
  references.

Any other group gets its own transaction, and so does a second request for the same object.
"""

import asyncio
from collections import defaultdict
from collections.abc import Hashable, Sequence

from manager.store.commit import Commit, Outcome
from manager.store.kv import OutcomeUnknown
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.changes import Create, Delete, Group
from shoal.model.errors import ClusterError


class _Request:
    """One caller's group, and its result once a write has taken it."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.objects = {change.object.id for change in group.changes}
        self.result: Outcome | ClusterError | None = None


class _Queue:
    """The requests that will share the next transaction."""

    def __init__(self) -> None:
        self.requests: list[_Request] = []
        # Held during a write, so that later callers are collected for the next one.
        self.writing = asyncio.Lock()


class GroupCommit:
    """Commits one group per call, batching concurrent creations and concurrent removals."""

    def __init__(self, commit: Commit) -> None:
        self._commit = commit
        self._queues = defaultdict[Hashable, _Queue](_Queue)

    async def commit(self, group: Group) -> Outcome:
        """Write the group. `conflicts` is {0} or empty. Raises like `Commit.commit`."""
        if (kind := _batch_kind(group)) is None:
            return await self._commit.commit([group])
        queue, mine = self._queues[kind], _Request(group)
        if not all(mine.objects.isdisjoint(other.objects) for other in queue.requests):
            return await self._commit.commit([group])  # merged, both would succeed
        queue.requests.append(mine)
        try:
            async with queue.writing:
                if mine.result is None:
                    batch, queue.requests = queue.requests, []
                    # However the write ends, no other caller may write the batch again.
                    _fail(batch, OutcomeUnknown("the write was cancelled"))
                    write = self._write(batch)
                    # One client's disconnect must not fail the requests of others.
                    await (uninterrupted(write) if len(batch) > 1 else write)
        finally:
            if mine.result is None:  # cancelled: a later caller must not write it
                queue.requests.remove(mine)
        if isinstance(mine.result, Outcome):
            return mine.result
        raise mine.result or OutcomeUnknown("the write was cancelled")

    async def _write(self, batch: Sequence[_Request]) -> None:
        try:
            outcome = await self._commit.commit([request.group for request in batch])
        except ClusterError as error:
            _fail(batch, error)
            return
        for position, request in enumerate(batch):
            conflicts = frozenset((0,) if position in outcome.conflicts else ())
            request.result = Outcome(outcome.revision, conflicts)


def _fail(batch: Sequence[_Request], error: ClusterError) -> None:
    for request in batch:
        request.result = error


def _batch_kind(group: Group) -> Hashable | None:
    """Return a key that is equal for groups that may share a transaction; None if none may."""
    if all(isinstance(change, Create) for change in group.changes):
        return Create
    reads_others = group.unchanged_objects or group.unchanged_statuses
    if not reads_others and all(isinstance(change, Delete) for change in group.changes):
        return Delete, bool(group.records)  # a full store accepts only those without records
    return None

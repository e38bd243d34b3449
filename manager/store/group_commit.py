"""Group commit: objects that several users create at the same time share one transaction.

Requests that arrive during a write are collected for the next one. Each caller gets the outcome
of its own group. Only creations are combined: they can conflict only through guard keys, and
`commit` identifies the conflicting group. An update or removal gets its own transaction,
because its compares see the state before the transaction.
"""

import asyncio

from manager.store.commit import Commit, Outcome
from manager.store.kv import OutcomeUnknown
from shoal.model.changes import Create, Group
from shoal.model.errors import ClusterError


class _Batch:
    """Groups that share one transaction, and its result."""

    def __init__(self) -> None:
        self.groups: list[Group] = []
        self.result: Outcome | ClusterError | None = None


class GroupCommit:
    """Commits one group per call, batching concurrent creations."""

    def __init__(self, commit: Commit) -> None:
        self._commit = commit
        self._next_batch = _Batch()
        # Held during a write, so that later callers are collected in the next batch.
        self._writing = asyncio.Lock()

    async def commit(self, group: Group) -> Outcome:
        """Write the group. `conflicts` is {0} or empty. Raises like `Commit.commit`."""
        if not all(isinstance(change, Create) for change in group.changes):
            return await self._commit.commit([group])
        mine = self._next_batch
        position = len(mine.groups)
        mine.groups.append(group)
        async with self._writing:
            if mine.result is None:
                self._next_batch = _Batch()
                await self._write(mine)
        if isinstance(mine.result, Outcome):
            return Outcome(mine.result.revision, frozenset({position} & mine.result.conflicts))
        raise mine.result or OutcomeUnknown("the write was cancelled")

    async def _write(self, batch: _Batch) -> None:
        # If the caller that writes the batch is cancelled, the others must not write it again.

        batch.result = OutcomeUnknown("the write was cancelled")
        try:
            batch.result = await self._commit.commit(batch.groups)
        except ClusterError as error:
            batch.result = error

"""Writes user changes as optimistic transactions, retrying after conflicts.

A caller passes a function that computes the changes from `Memory`, the in-memory copy of the
store. `StoreWriter` runs it once memory is current, commits only if the objects are unchanged,
and reruns it after a conflict. It returns once memory shows the write, so clients read their
own writes. If the store's response is lost, a change is retried only if it is certain not to be
written.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

import structlog
from msgspec.structs import replace

from manager.audit.descriptions import Description, describe
from manager.audit.stored_log import StoredLog
from manager.cluster_objects.store_quota import StoreQuota
from manager.state.data_locks import check_service_writes
from manager.state.view import View
from manager.store.commit import Commit, Outcome
from manager.store.group_commit import GroupCommit
from manager.store.kv import KV, NoSpace, OutcomeUnknown
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.aio.pacing import LARGE_BYTES
from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource
from shoal.model.problems.store_usage import STORE_FULL_ADVICE
from shoal.model.spec.service import ServiceSpec

_log = structlog.get_logger(__name__)

type Decide[T] = Callable[[], tuple[Group, T]]
"""Reads memory and returns the changes and the result for the caller. It must not await."""

_PAUSES = (0.0, 0.2, 0.8, 2.0, 4.0, 0.0)
"""The pause after each failed attempt: a single manager's etcd may be restarting."""
ATTEMPTS = len(_PAUSES)
SHOW_SECONDS = 3.0

TOO_BUSY = "the objects of this request change too often to write it; try again"
ROOM_SECONDS = 1.0
NO_ROOM = (
    f"the managers' store is full, and room is being made: try again, or {STORE_FULL_ADVICE}"
)
NOT_KNOWN = (
    "the store did not confirm this change in time and it may still happen; inspect the"
    " object before you retry"
)


class WriteChecks(Protocol):
    """What roles allow a caller to write. `manager.admission` implements it."""

    async def admit(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Raise if the caller may not make the changes; return records to write with them."""

    async def privileges(self, spec: ServiceSpec) -> list[str]:
        """Return the host privileges that a service spec needs."""

    async def ungranted_privileges(self, spec: ServiceSpec) -> list[str]:
        """The same without those that are granted to the caller, if that is a git job."""

    def known_privileges(self, view: View, spec: ServiceSpec) -> list[str]:
        """The same in a given view, by the nodes' last reports: it neither waits nor fails."""


def needs_admin(
    checks: WriteChecks, view: View, spec: ServiceSpec, *, untrusted: Collection[str] = ()
) -> bool:
    """Whether a service is privileged, and the caller is no admin or its name `untrusted`."""
    is_guarded = caller_is_limited() or spec.name in untrusted
    return is_guarded and bool(checks.known_privileges(view, spec))


class StoreWriter:
    """Writes the changes that a `Decide` function returns, with their audit entries.

    Only a writer of Shoal's own records has no `audit` and no `checks`.
    """

    def __init__(
        self,
        store: KV,
        memory: Memory,
        barrier: ReadBarrier,
        ids: IdSource,
        audit: StoredLog | None = None,
        checks: Callable[[], WriteChecks] | None = None,
    ) -> None:
        self._audit = audit
        self._checks = checks
        self._memory = memory
        self._barrier = barrier
        self._commit = GroupCommit(Commit(store, memory, ids))
        self._quota = StoreQuota(store, memory)
        self._written = 0

    @property
    def are_writes_visible(self) -> bool:
        """Whether memory shows all that this writer has stored."""
        return self._memory.revision >= self._written

    async def write[T](self, decide: Decide[T], size: int = 0) -> T:
        """Commit the changes from `decide` and return its result. Its errors propagate.

        `size` is the request's JSON size; for a large one, `decide` runs in a thread.

        Raises:
            Unavailable: there is no quorum, or it is unknown whether the change was written.
            ResourceExhausted: the store has no room for it.
        """
        last_error = Unavailable(TOO_BUSY, retry_after=1.0)
        for attempt in range(ATTEMPTS):
            await self._barrier.wait()
            group, answer = (
                decide() if size <= LARGE_BYTES else await self._memory.read_in_thread(decide)
            )
            if not group.changes:
                return answer
            check_service_writes(self._memory, group)
            needed = list(filter(self._memory.find, group.unchanged_objects))
            if self._checks and (records := await self._checks().admit(group.changes)):
                group = replace(group, changes=(*group.changes, *records))
            async with self._quota.room_for(group):
                if not all(map(self._memory.find, needed)):
                    continue  # removed during the checks, so the commit would not compare it
                try:
                    outcome = await self._commit_audited(group)
                except OutcomeUnknown as error:
                    raise Unavailable(NOT_KNOWN) from error
                except NoSpace as error:
                    _log.warning("store full, retrying the write", reason=str(error))
                    last_error = Unavailable(NO_ROOM, retry_after=ROOM_SECONDS)
                    await asyncio.sleep(ROOM_SECONDS)
                    continue
                except Unavailable as error:
                    _log.info("write failed, retrying", reason=str(error))
                    last_error = error
                    await asyncio.sleep(_PAUSES[attempt])
                    continue
            await self._wait_for_memory(outcome.revision)
            if not outcome.conflicts:
                return answer
            _log.debug("write conflict, retrying", reason=group.reason)
        raise last_error

    async def record(self, kind: str, action: str, name: str, detail: str = "") -> None:
        """Add an audit log entry for an action that changes no stored object."""
        if self._audit is not None:
            await self._audit.write(
                self._audit.records([Description(kind, action, name, detail)])
            )

    async def _commit_audited(self, group: Group) -> Outcome:
        if self._audit is None:
            return await self._commit.commit(group)
        records = self._audit.records(describe(self._memory, group))
        try:
            return await self._commit.commit(replace(group, records=records))
        except NoSpace:
            if not all(isinstance(change, Delete) for change in group.changes):
                raise
        # A full store accepts only deletions, which free space; the audit entry must wait.
        outcome = await self._commit.commit(group)
        if not outcome.conflicts:
            self._audit.postpone(records)
        return outcome

    async def check_room(self, group: Group) -> None:
        """Raise as `write` would if the store has no room for these changes; write nothing."""
        async with self._quota.room_for(group):
            return

    async def _wait_for_memory(self, revision: int) -> None:
        """Wait until memory shows the write; after a timeout, later reads wait for it."""
        self._written = max(self._written, revision)
        if self._memory.revision >= revision:
            return
        try:
            async with awake_timeout(SHOW_SECONDS):
                await self._memory.wait_for(revision)
        except TimeoutError:
            self._barrier.require(revision)
            _log.warning("memory lags behind a write", revision=revision)

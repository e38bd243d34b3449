"""Runs connection draining on this manager, and shares its progress with the others.

Active only while a task that served requests is stopping. This manager writes its progress to
the store, once per task and under its lease, for the manager connected to the task's node.
`connection_draining` makes the decisions.
"""

import asyncio
import time

import structlog

from manager.dispatcher.assignments.connection_draining import (
    NOTHING_APPLIED,
    ConnectionDraining,
    OwnSession,
    SessionHolder,
)
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.sessions import Sessions
from manager.store.codec import encode
from manager.store.keys import applied_key, session_key
from manager.store.kv import KV, LeaseNotFound, Put
from manager.store.memory import Memory
from shoal.common.clock import monotonic
from shoal.model.changes import Event
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import Applied, Node, Task

_log = structlog.get_logger(__name__)

BATCH_SECONDS = 0.005
"""Messages from agents that arrive within this time are handled in one check."""
REST_FACTOR, MAX_REST_SECONDS = 20, 2.0
"""A check grows with the cluster, so the pause after it is this many times as long."""
RETRY_SECONDS = 0.2


class DrainingUpdates:
    """Tracks which stopping tasks are drained; `checks` counts the checks, for tests."""

    def __init__(
        self,
        kv: KV,
        memory: Memory,
        sessions: Sessions,
        manager_lease: ManagerLease,
        networks: NetworkAssignments,
        me: NodeID,
    ) -> None:
        self._kv = kv
        self._memory = memory
        self._sessions = sessions
        self._manager_lease = manager_lease
        self._me = me
        self._stopping_tasks = ConnectionDraining(me, networks)
        self._holders: dict[NodeID, SessionHolder] | None = None
        self._written = NOTHING_APPLIED
        self._lease = 0
        self._woken = asyncio.Event()
        self.checks = 0

    def note(self, event: Event) -> None:
        """Record a change in the store."""
        self._stopping_tasks.note(event)
        before, after = event.before, event.after
        if isinstance(event.object, Node) and (
            not isinstance(before, Node)
            or not isinstance(after, Node)
            or before.session != after.session
        ):
            self._holders = None
        self.wake()

    def wake(self) -> None:
        """Schedule a draining check, since an agent may have made progress."""
        if self._stopping_tasks:
            self._woken.set()

    def drained(self, task: Task) -> bool:
        """Whether a task no longer gets new requests."""
        return self._stopping_tasks.drained(self._memory, task)

    async def run(self) -> None:
        """Check stopping tasks and store this manager's progress, until cancelled."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            began, worked = monotonic(), time.thread_time()
            record = self._check()
            # Neither a stall counts, nor real time in a simulation.
            cost = min(monotonic() - began, time.thread_time() - worked)
            rest = min(cost * REST_FACTOR, MAX_REST_SECONDS)
            if record is not None:
                await self._write(record)
            await asyncio.sleep(max(BATCH_SECONDS, rest))

    def _check(self) -> Applied | None:
        """Check all stopping tasks, wake drained tasks' agents, and return what to write."""
        self.checks += 1
        if self._manager_lease.lease != self._lease:
            self._written = NOTHING_APPLIED  # the record was deleted with the old lease
        found = self._stopping_tasks.check(
            self._memory, self._own_sessions(), self._session_holders(), self._written
        )
        for node in sorted(found.nodes):
            if (session := self._sessions.of(node)) is not None:
                session.wake()
        return found.record

    def _own_sessions(self) -> dict[NodeID, OwnSession]:
        current_revision = self._memory.revision
        own_sessions = {node: OwnSession(0, 0) for node in self._sessions.opening}
        for session in self._sessions.open():
            reached = session.progress.reached(current_revision, current=not session.stale)
            own_sessions[session.node] = OwnSession(reached, session.revision)
        return own_sessions

    def _session_holders(self) -> dict[NodeID, SessionHolder]:
        if self._holders is None:
            self._holders = {}
            for node in self._memory.nodes():
                part = self._memory.part(session_key(node.id))
                if node.session is not None and part is not None:
                    self._holders[node.id] = SessionHolder(node.session.manager, part.revision)
        return self._holders

    async def _write(self, record: Applied) -> None:
        lease = self._manager_lease.lease
        if lease is None:
            return  # without a lease this manager has no sessions
        try:
            put = Put(applied_key(self._me).encode(), encode(record), lease)
            await self._kv.txn((), (put,))
        except LeaseNotFound:
            _log.info("lease lost before applied revisions were written")
        except Unavailable as error:
            _log.info("applied revisions not written", reason=str(error))
            await asyncio.sleep(RETRY_SECONDS)
            self._woken.set()
        else:
            self._written, self._lease = record, lease

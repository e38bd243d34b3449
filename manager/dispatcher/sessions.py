"""The agents' sessions on this manager, and their keys in the store.

The key `session/<node>` names this manager and the session. It is attached to this manager's
lease, so that it disappears with the manager. It is written when an agent connects and deleted
when it disconnects; heartbeats never reach the store. If a node registers again, here or at
another manager, the new session replaces the old one, unless it is of a second machine with
the node's identity (`manager.dispatcher.admission`).

`Sessions.run` deletes the keys, not the handler of the stream: gRPC may cancel a handler at any
point, and since the lease lives as long as the manager, a key left behind would keep a dead
node ready.
"""

import asyncio
from collections.abc import Collection, Iterable, Sequence

import msgspec
import structlog

from manager.dispatcher.admission import Admission
from manager.dispatcher.assignments.builder import TaskAssignments
from manager.dispatcher.assignments.connection_draining import AppliedProgress
from manager.dispatcher.deferred_changes import DeferredChanges
from manager.dispatcher.earlier_state import StampCheck, refusal_removal
from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.report_writes import report_writes
from manager.store.codec import encode
from manager.store.keys import (
    ROOT,
    describe_key,
    session_key,
)
from manager.store.kv import KV, DeleteRange, ModRevisionIs, Op, Put, ValueIs
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.aio.stalls import awake_timeout, stalled_since
from shoal.common.clock import Clock, monotonic
from shoal.model.assignment import Assignments, Stamp
from shoal.model.errors import PermissionDenied, Unavailable
from shoal.model.ids import IdSource, NodeID
from shoal.model.mesh import MeshReport
from shoal.model.objects import NodeReport, NodeSession
from shoal.model.shutdowns import MachineReport
from shoal.model.volumes.locations import (
    HostVolumes,
)

_log = structlog.get_logger(__name__)

DELETE_SECONDS = 2.0
RETRY_SECONDS = 0.3
MOVE_SECONDS = 2.0
"""How long to keep the key of a session closed for balancing, while its agent reconnects."""
UNKNOWN_OUTCOME_SECONDS = 10.0
"""How long a timed-out write may still be applied; above etcd's own limit of 7 s."""


class StoredKey(msgspec.Struct, frozen=True):
    """A session key to delete if it still has this value; retried until `until`."""

    key: bytes
    value: bytes
    lease: int
    until: float


class AgentSession:
    """One agent's session: assignments sent and applied, and the time of its last message.

    Attributes:
        applied: the assignment version that the agent had at registration, from any manager.
        boot_id: of the agent's machine.
        reported: the store writes for the node's last description, to skip unchanged ones.
        last_sent: the last assignments that were sent.
        stale: whether the assignments may have changed since.
        moves_to_other_manager: whether the session was closed for balancing.
    """

    def __init__(
        self, node: NodeID, identity: str, revision: int, heard: float, stored_key: StoredKey
    ) -> None:
        self.node = node
        self.id = identity
        self.stored_key = stored_key
        self.revision = revision
        self.last_heard = heard
        self.applied: Stamp | None = None
        self.boot_id = ""
        self.reported: Sequence[Put] = ()
        self.last_sent: Assignments | None = None
        self.sequence = 0
        self.progress = AppliedProgress()
        self.deferred = DeferredChanges()
        self.tasks = TaskAssignments()
        self.acknowledged: asyncio.Queue[int] = asyncio.Queue()
        self.stale = True
        self.heartbeat = 0.0
        self.heartbeat_changed = asyncio.Event()
        self.woken = asyncio.Event()
        self.ended = asyncio.Event()
        self.shuts_down = asyncio.Event()
        self.moves_to_other_manager = False

    @property
    def silence_limit(self) -> float:
        """How many seconds the agent may be silent."""
        return 2 * self.heartbeat

    def set_heartbeat(self, heartbeat: float) -> bool:
        """Set the heartbeat interval in seconds; return whether it changed."""
        changed, self.heartbeat = heartbeat != self.heartbeat, heartbeat
        if changed:
            self.heartbeat_changed.set()
        return changed

    def wake(self) -> None:
        """Note that this node's assignments may have changed."""
        self.stale = True
        self.woken.set()

    def wake_later(self, nodes: int) -> None:
        """Note a change of the assignments that can wait, in a cluster of this many nodes."""
        if self.deferred.add(monotonic(), nodes):
            self.woken.set()

    def note_machine(self, report: MachineReport | None) -> None:
        if report is not None and report.is_shutting_down:
            self.shuts_down.set()

    def acknowledge(self, sequence: int) -> None:
        """Acknowledge a stored status update, or a heartbeat (sequence 0)."""
        self.acknowledged.put_nowait(sequence)

    def end_for_other_manager(self) -> None:
        """Close the session for balancing; its key stays while the agent reconnects."""
        self.moves_to_other_manager = True
        self.end()

    def end(self) -> None:
        """End the session and its stream."""
        self.ended.set()
        self.woken.set()


class Sessions:
    """All sessions of this manager."""

    def __init__(
        self,
        kv: KV,
        memory: Memory,
        barrier: ReadBarrier,
        manager_lease: ManagerLease,
        manager: NodeID,
        clock: Clock,
        ids: IdSource,
    ) -> None:
        self._kv = kv
        self._memory = memory
        self._barrier = barrier
        self._manager_lease = manager_lease
        self._manager = manager
        self.clock = clock
        self._ids = ids
        self._admission = Admission(kv, memory, clock)
        self._stamps = StampCheck(kv, memory, manager, clock)
        self._open: dict[NodeID, AgentSession] = {}
        self._opening: dict[NodeID, int] = {}
        self._keys_to_delete: list[StoredKey] = []
        self._woken = asyncio.Event()
        manager_lease.on_loss(self.end_all)

    def open(self) -> Iterable[AgentSession]:
        return tuple(self._open.values())

    @property
    def nodes(self) -> Collection[NodeID]:
        """The nodes with an open session."""
        return self._open.keys()

    def of(self, node: NodeID) -> AgentSession | None:
        """Return a node's open session on this manager; None if it has none."""
        return self._open.get(node)

    @property
    def opening(self) -> Iterable[NodeID]:
        """Nodes whose session is not open yet, although its key may already be in the store."""
        return tuple(self._opening)

    async def register(  # noqa: PLR0913 - the parts of one message
        self,
        node: NodeID,
        report: NodeReport,
        applied: Stamp,
        routes: Sequence[str] = (),
        *,
        volumes: HostVolumes | None = None,
        mesh: MeshReport | None = None,
        machine: MachineReport | None = None,
        source: str = "",
    ) -> AgentSession:
        """Open a node's session, replacing any older one. `routes` are its host's routes.

        Waits until this manager has reached the revision that the agent has applied; otherwise
        it could make the agent stop tasks that it does not know yet. Revisions from an earlier
        incarnation of the cluster are ignored. `source` is the caller's IP address.
        """
        lease = self._manager_lease.lease
        if lease is None:
            raise Unavailable("this manager has no quorum at present", retry_after=1.0)
        await self._barrier.wait()
        await self._admission.check_version(node, report)
        await self._stamps.catch_up(node, applied)
        caller = self._admission.machine_of(
            machine.boot_id if machine else "", report, mesh, source
        )
        if caller.boot_id:
            await self._admission.admit(node, caller)
        self._opening[node] = self._opening.get(node, 0) + 1
        try:
            identity = self._ids.new()
            writes = report_writes(
                self._memory, node, identity, report, routes, volumes, mesh, machine
            )
            session = await self._open_session(node, identity, writes, lease)
            session.note_machine(machine)
            session.reported = writes
            session.applied = applied
            session.boot_id = caller.boot_id
            return session
        finally:
            self._opening[node] -= 1
            if not self._opening[node]:
                del self._opening[node]

    async def _open_session(
        self, node: NodeID, identity: str, reports: Sequence[Put], lease: int
    ) -> AgentSession:
        """Write the session's key and the node's report, and open the session."""
        record = NodeSession(manager=self._manager, session=identity, since=self.clock.now())
        stored_key = StoredKey(session_key(node).encode(), encode(record), lease, 0.0)
        try:
            revision = await self._write(node, reports, stored_key)
        except BaseException:
            # The key may be in the store already, or be written later: delete it.
            until = monotonic() + UNKNOWN_OUTCOME_SECONDS
            self._delete_later(msgspec.structs.replace(stored_key, until=until))
            raise
        older = self._open.pop(node, None)
        if older is not None:
            older.end()
        session = AgentSession(node, identity, revision, monotonic(), stored_key)
        self._open[node] = session
        _log.info("agent connected", node=node, session=identity)
        return session

    async def _write(self, node: NodeID, reports: Sequence[Put], session: StoredKey) -> int:
        """Store the session's key if the node is a member; return the revision."""
        while True:
            known = self._memory.node(node)
            if known is None:
                raise PermissionDenied(
                    f"node {node} is not a member of this cluster (any more)"
                )
            ops: list[Op] = [Put(session.key, session.value, session.lease)]
            ops.extend(
                put
                for put in reports
                if (part := self._memory.part(put.key.decode())) is None
                or (part.raw or encode(part.record)) != put.value
            )
            ops.extend(refusal_removal(self._memory, node))
            guard = ModRevisionIs(f"{ROOT}node/{node}".encode(), known.guard)
            result = await self._kv.txn((guard,), tuple(ops))
            if result.succeeded:
                return result.revision
            await self._memory.wait_for(result.revision)

    async def describe(
        self,
        session: AgentSession,
        report: NodeReport,
        routes: Sequence[str],
        volumes: HostVolumes | None = None,
        mesh: MeshReport | None = None,
        machine: MachineReport | None = None,
    ) -> None:
        """Store a changed node description, unless the node has a newer session."""
        writes = report_writes(
            self._memory, session.node, session.id, report, routes, volumes, mesh, machine
        )
        await self._kv.txn(
            (ModRevisionIs(session_key(session.node).encode(), session.revision),),
            tuple(put for put in writes if put not in session.reported),
        )
        session.reported = writes
        session.note_machine(machine)

    async def catch_up(self) -> None:
        """Wait until memory has all that the store's quorum has written."""
        await self._barrier.wait()

    async def wait_for_key(self, session: AgentSession) -> None:
        """Wait until memory shows that a session has opened."""
        await self._memory.wait_for(session.revision)

    async def leave(self, node: NodeID) -> None:
        """Record that the node left the cluster, and close its session if it is here.

        Raises:
            Unavailable, OutcomeUnknown: the write failed or its outcome is unknown. Retry.
        """
        key = describe_key(node)
        await self._barrier.wait()
        while (known := self._memory.node(node)) is not None and not known.left:
            described = self._memory.part(key)
            report = described.record if described is not None else NodeReport()
            last = encode(msgspec.structs.replace(report, left=True))
            result = await self._kv.txn(
                (
                    ModRevisionIs(f"{ROOT}node/{node}".encode(), known.guard),
                    ModRevisionIs(key.encode(), described.revision if described else 0),
                ),
                (Put(key.encode(), self._memory.rewritten(key, last)),),
            )
            await self._memory.wait_for(result.revision)
        session = self._open.get(node)
        if session is not None:
            session.end()

    def close(self, session: AgentSession) -> None:
        """End a session; `run` deletes its key, unless a newer session has replaced it."""
        session.end()
        if self._open.get(session.node) is session:
            del self._open[session.node]
        if session.moves_to_other_manager:
            loop = asyncio.get_running_loop()
            loop.call_later(MOVE_SECONDS, self._delete_later, session.stored_key)
        else:
            self._delete_later(session.stored_key)

    async def run(self) -> None:
        """Delete the keys of ended sessions, until cancelled."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            due, self._keys_to_delete = self._keys_to_delete, []
            left = [key for key in due if not await self._delete_key(key)]
            if left:
                self._keys_to_delete.extend(left)
                await asyncio.sleep(RETRY_SECONDS)
                self._woken.set()

    def _delete_later(self, stored_key: StoredKey) -> None:
        self._keys_to_delete.append(stored_key)
        self._woken.set()

    async def _delete_key(self, stored_key: StoredKey) -> bool:
        """Delete a key if it still has this value; return False if a retry is needed."""
        if stored_key.lease != self._manager_lease.lease:
            return True  # the store deletes it with the old lease
        if monotonic() < stored_key.until and not self._is_in_memory(stored_key):
            return False  # in a storm of reconnects, polling the store would slow it further
        guard = ValueIs(stored_key.key, stored_key.value)
        try:
            async with awake_timeout(DELETE_SECONDS):
                result = await self._kv.txn((guard,), (DeleteRange(stored_key.key),))
        except (TimeoutError, Unavailable) as error:
            _log.info("session key not deleted yet", reason=str(error))
            return False
        return result.succeeded or monotonic() >= stored_key.until

    def _is_in_memory(self, stored_key: StoredKey) -> bool:
        part = self._memory.part(stored_key.key.decode())
        return part is not None and encode(part.record) == stored_key.value

    def record_message(self, session: AgentSession) -> None:
        """Record that the agent sent a message."""
        session.last_heard = monotonic()

    def is_contested(self, session: AgentSession) -> bool:
        """Whether another machine has the session's node, or asks for it."""
        node, admission = session.node, self._admission
        return admission.is_contested(node) or not admission.is_holder(node, session.boot_id)

    async def defend(self, session: AgentSession) -> None:
        """After a heartbeat in a contested session: record that its machine is alive.

        If another machine has just been admitted, the agent has to register again.
        """
        if self._admission.is_holder(session.node, session.boot_id):
            await self._admission.heard(session.node, session.boot_id)
        else:
            session.end()

    def seconds_until_silent(self, session: AgentSession) -> float:
        """Return the seconds until the heartbeat timeout; 0 or less if it has passed."""
        heard = session.last_heard
        limit = session.silence_limit + self._manager_lease.extra_seconds
        return heard + limit + stalled_since(heard) - monotonic()

    def end_all(self) -> None:
        """End every session: this manager has lost its lease."""
        for session in self._open.values():
            session.end()

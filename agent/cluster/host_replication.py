"""Connects this host's replicated volumes to its membership, its session and its engine.

Every node reports whether it could hold a copy. The replicators are imported only when it has
or gets one. They run beside the session, so that a shutdown can end that first.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, NoReturn

import structlog

from agent.config import AgentConfig
from agent.engine.replicated_volumes import ReplicatedVolumes
from agent.replication.eligibility import Eligibility
from agent.replication.free_space import free_space
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.waiting import wait_for_event
from shoal.common.host.config import HostConfig
from shoal.common.linux.listings import matching
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.history import CopyHistory
from shoal.model.replication.records import AssignedReplication
from shoal.model.replication.reports import ReplicationReport

if TYPE_CHECKING:
    from agent.replication.node_copies import NodeCopies
    from agent.replication.peers import Peer

_log = structlog.get_logger(__name__)

CHECK_SECONDS = 5.0
"""Between checks of the installed programs and of the free disk space."""
LEAVE_SECONDS = 20.0
"""How long leaving the cluster waits for a clean stop of the volumes."""

_FREE_SPACE_TOLERANCE = 0.1


class HostReplication:
    """This host's copies of replicated volumes, in a cluster or not.

    `changed` makes the node's session send a new report.
    """

    def __init__(
        self, config: AgentConfig, volumes: ReplicatedVolumes, changed: Callable[[], None]
    ) -> None:
        self._config, self._host = config, config.host
        self._volumes = volumes
        self._directory = config.host.replicated_volumes
        self._eligibility = Eligibility(self._directory / "self-test")
        self._current: CurrentIdentity | None = None
        self._is_removed = False
        self._changed = changed
        self._copies: NodeCopies | None = None
        self._assigned = AssignedReplication()
        self._capacity = ReplicationReport()
        self._is_needed = asyncio.Event()
        self._check_due = asyncio.Event()

    async def restore(self) -> None:
        """Load the saved copies. Call it after the engine has adopted its containers."""
        if await asyncio.to_thread(lambda: any(matching(self._directory, "states/*"))):
            await self._load()
            self._is_needed.set()
        await self._check_capacity()

    async def run(self) -> None:
        """Run until cancelled, which stops no volume."""
        await self._is_needed.wait()
        await (self._copies or await self._load()).run()

    async def _load(self) -> NodeCopies:
        await import_in_thread("agent.replication.environment", "agent.replication.node_copies")
        from agent.replication.environment import real_environment
        from agent.replication.node_copies import NodeCopies

        environment = real_environment(
            self._config, self._volumes, lambda: self._host, self._identity, self._require
        )
        copies = NodeCopies(None, environment, self._changed)
        await copies.restore()
        self._copies = self._volumes.storage = copies
        self._tell_membership()
        copies.set_capacity(self._capacity.obstacle, self._capacity.free_bytes)
        copies.assign(self._assigned)
        return copies

    # -- the session and other nodes

    def assign(self, assigned: AssignedReplication) -> None:
        """Take what a manager has just sent."""
        if assigned.records != self._assigned.records:
            self._check_due.set()
        self._assigned = assigned
        if self._copies is not None:
            self._copies.assign(assigned)
        elif assigned.records or assigned.discards:
            self._is_needed.set()

    def report(self) -> ReplicationReport:
        return self._capacity if self._copies is None else self._copies.report()

    def histories(self) -> tuple[CopyHistory, ...]:
        return () if self._copies is None else self._copies.histories()

    def peer(self, caller: NodeID, uid: str) -> Peer:
        """Return what answers the calls of the node `caller` about a volume."""
        if self._copies is None:
            raise Unavailable("the other copy's node does not know the volume yet")
        return self._copies.peer(caller, uid)

    # -- membership

    def join(self, host: HostConfig, node: CurrentIdentity) -> None:
        """Become this node."""
        self._host, self._current = host, node
        self._check_due.set()
        self.set_removed(False)

    def set_removed(self, is_removed: bool) -> None:
        self._is_removed = is_removed
        self._tell_membership()

    async def leave(self) -> None:
        """Stop the volumes when the host leaves its cluster. Their images stay."""
        await self.shut_down(LEAVE_SECONDS)
        self._current, self._assigned = None, AssignedReplication()

    async def shut_down(self, seconds: float) -> None:
        """Stop the volumes cleanly, and kill what still runs after `seconds`."""
        if self._copies is None:
            return
        try:
            async with asyncio.timeout(seconds):
                await self._copies.stop_cleanly()
        except TimeoutError:
            _log.warning("replicated volumes did not stop cleanly", seconds=seconds)
        await self._copies.stop()

    def _tell_membership(self) -> None:
        if self._copies is not None:
            node = self._current.get().node_id if self._current is not None else None
            self._copies.set_node(node, is_removed=self._is_removed)

    def _identity(self) -> Identity:
        if self._current is None:
            raise Unavailable("this host is not part of a cluster")
        return self._current.get()

    # -- whether the node can hold copies

    async def _require(self) -> None:
        try:
            await self._eligibility.require()
        finally:
            self._check_due.set()

    async def watch_capacity(self) -> NoReturn:
        """Keep the report of this node's room for copies current."""
        while True:
            await wait_for_event(self._check_due, CHECK_SECONDS if self._current else None)
            self._check_due.clear()
            await self._check_capacity()

    async def _check_capacity(self) -> None:
        obstacle, reported = await self._eligibility.why_not(), self._capacity.free_bytes
        try:
            free = free_space(self._directory)
        except OSError as error:
            obstacle, free = f"cannot read {self._directory}: {error.strerror}", 0
        if abs(free - reported) <= _FREE_SPACE_TOLERANCE * reported:
            free = reported  # the managers store every report
        capacity = ReplicationReport(obstacle=obstacle, free_bytes=free)
        if capacity != self._capacity:
            self._capacity = capacity
            if self._copies is not None:
                self._copies.set_capacity(obstacle, free)
            self._changed()

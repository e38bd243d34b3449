"""All copies of replicated volumes on one node: a replicator for each, and their report."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NoReturn

from agent.replication.copy import Copy, Environment, NodeState
from agent.replication.data_path import DataPathError
from agent.replication.decider import Facts
from agent.replication.peers import Peer
from agent.replication.replicator import Replicator
from agent.replication.saved_state import SavedState
from agent.replication.secondary import Secondary
from shoal.common.aio.concurrent import run_all
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.history import CopyHistory
from shoal.model.replication.records import AssignedReplication, Discard
from shoal.model.replication.reports import ReplicationReport


class NodeCopies:
    """Follows the assigned records. Implements `ReplicatedStorage` for the container engine.

    Call `restore` before anything else. `changed` is called when `report` may have changed.
    """

    def __init__(
        self, node: NodeID | None, env: Environment, changed: Callable[[], None]
    ) -> None:
        self._node = NodeState(node, changed)
        self._env = env
        self._replicators: dict[str, Replicator] = {}
        self._new: asyncio.Queue[Replicator] = asyncio.Queue()
        self._assigned = AssignedReplication()
        self._free_bytes = 0
        self._discarded: tuple[Discard, ...] = ()

    async def restore(self) -> None:
        """Load the saved states. Running processes and mounts are adopted as they are."""
        for saved in await self._env.states.load():
            if saved.has_name:
                self._node.names[saved.record.name] = saved.record.uid
            self._add(saved, is_saved=True)
            await self._replicators[saved.record.uid].restore()

    async def run(self) -> NoReturn:
        """Run the replicators until cancelled, which stops no volume.

        After a failure it can be run again, and resumes all of them.
        """
        self._new = asyncio.Queue()
        for replicator in self._replicators.values():
            self._new.put_nowait(replicator)
        async with asyncio.TaskGroup() as group:
            while True:
                replicator = await self._new.get()
                group.create_task(self._run(replicator), name=f"volume {replicator.copy.name}")

    def assign(self, assigned: AssignedReplication) -> None:
        """Take what a manager has just sent; never an older set from the agent's journal."""
        if assigned == self._assigned:
            return
        has_returned = any(node not in assigned.down for node in self._node.down)
        self._assigned, self._node.down = assigned, assigned.down
        self._follow_assigned()
        for replicator in self._replicators.values():
            if has_returned:
                replicator.retry()
            replicator.copy.woken.set()

    def set_capacity(self, obstacle: str, free_bytes: int) -> None:
        """Note why this node cannot hold copies, or else how much room it has for them."""
        if self._node.obstacle and not obstacle:
            for replicator in self._replicators.values():
                replicator.retry()
        self._node.obstacle, self._free_bytes = obstacle, free_bytes

    def report(self) -> ReplicationReport:
        return ReplicationReport(
            obstacle=self._node.obstacle,
            free_bytes=self._free_bytes,
            copies=tuple(replicator.report for replicator in self._replicators.values()),
            discarded=self._discarded,
        )

    def histories(self) -> tuple[CopyHistory, ...]:
        return tuple(replicator.history for replicator in self._replicators.values())

    def peer(self, caller: NodeID, uid: str) -> Peer:
        """Return what answers the calls of the node `caller` about a volume."""
        if (replicator := self._replicators.get(uid)) is None:
            raise Unavailable("the other copy's node does not know the volume yet")
        return Secondary(replicator.copy, caller)

    def set_node(self, node: NodeID | None, *, is_removed: bool = False) -> None:
        """Follow this host's membership. Outside a cluster, copies are stopped and kept."""
        if node != self._node.id:
            self.assign(AssignedReplication())
            self._node.is_stopping = False
        self._node.id, self._node.is_removed = node, is_removed
        for replicator in self._replicators.values():
            replicator.copy.woken.set()

    async def stop_cleanly(self) -> None:
        """Unmount and stop the primaries. That waits as long as one of them is stalled."""
        self._node.is_stopping = True
        await self._wait_for_all(lambda facts: not facts.has_data_path)

    async def stop(self) -> None:
        """Kill whatever still runs, and start nothing until `set_node`."""
        self.set_node(None)
        await self._wait_for_all(lambda f: not f.has_data_path and f.observed.server is None)

    # -- for the container engine

    @asynccontextmanager
    async def snapshot(self, name: str) -> AsyncIterator[Path]:
        try:
            async with self._named(name).copy.local.snapshot() as directory:
                yield directory
        except DataPathError as error:
            raise Unavailable(f"snapshot of volume {name}: {error}") from error

    async def make_room(self, name: str, size: int, files: int) -> None:
        await self._named(name).make_room(size, files)

    def _named(self, name: str) -> Replicator:
        if name not in self._node.names:
            raise Unavailable(f"this node has no copy of volume {name}")
        return self._replicators[self._node.names[name]]

    # -- replicators

    def _add(self, saved: SavedState, *, is_saved: bool) -> None:
        replicator = Replicator(Copy(saved, self._node, self._env), is_saved=is_saved)
        self._replicators[saved.record.uid] = replicator
        self._new.put_nowait(replicator)

    async def _run(self, replicator: Replicator) -> None:
        await replicator.run()
        copy = replicator.copy
        del self._replicators[copy.uid]
        if self._node.names.get(copy.name) == copy.uid:
            del self._node.names[copy.name]
        for other in self._replicators.values():
            if other.copy.name == copy.name:
                other.retry()
        self._follow_assigned()

    def _follow_assigned(self) -> None:
        assigned = self._assigned
        histories = {history.uid: history for history in assigned.histories}
        for record in assigned.records:
            address = assigned.addresses.get(record.secondary or "", "")
            is_discarded = any(order.applies_to(record) for order in assigned.discards)
            is_wanted = self._node.id in record.copies and not is_discarded
            if is_wanted and record.uid not in self._replicators:
                self._add(SavedState(record=record, secondary_address=address), is_saved=False)
            if record.uid in self._replicators:
                self._replicators[record.uid].assign(record, address, histories[record.uid])
        self._discarded = tuple(
            order
            for order in assigned.discards
            if order.uid not in self._replicators
            or not self._replicators[order.uid].discard(order)
        )
        self._node.changed()

    async def _wait_for_all(self, condition: Callable[[Facts], bool]) -> None:
        await run_all(
            replicator.wait_until(condition) for replicator in self._replicators.values()
        )

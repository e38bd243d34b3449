"""Faults that are aimed at the nodes of a replicated volume. General ones: `FaultInjector`."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Protocol

from shoal.model.ids import NodeID
from shoal.model.replication.history import NodeHistories
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import NodeReplication
from tests.doubles.simulated_data_path import SimulatedDataPath
from tests.polling import until
from tests.simulation.faults import Target, unplug
from tests.simulation.replication.acknowledgements import Acknowledgements
from tests.simulation.replication.nodes import ReplicatingHost, Snapshot
from tests.simulation.truth import Revision

POWER = ("power cut", "power cut of both", "agent of a copy", "reboot")
CABLES = (
    "copy unplugged",
    "copies cut apart",
    "copy without managers",
    "lost answer",
    "primary without managers",
    "stale copy alone",
)
DATA_PATH = ("process crash", "disk error", "full disk", "lost image")
SNAPSHOT = "snapshot"
"""A host returns to a snapshot of any age. No other fault may occur beside it."""
OLD_SNAPSHOT = "old snapshot"
"""A host returns to a snapshot from before its last report, beside any other fault."""
SHUTDOWN = "shutdown"
"""A host waits for the leader, and goes off. Its agent or the other host may fail first."""
NOTICED_SECONDS = 6.0
"""Long enough for a drop or a promotion."""


class VolumeTarget(Target, Protocol):
    """A cluster with replicated volumes."""

    replicating: dict[NodeID, ReplicatingHost]
    data_paths: dict[NodeID, SimulatedDataPath]
    acknowledgements: Acknowledgements
    needs_person: bool
    snapshot_turn: asyncio.Lock
    returned: set[NodeID]


class VolumeFaults:
    """Injects one fault after another, often just after a record has changed."""

    def __init__(
        self, target: VolumeTarget, rng: random.Random, profile: Sequence[str]
    ) -> None:
        self._target = target
        self._rng = rng
        acts: dict[str, Callable[[VolumeRecord, NodeID], Awaitable[None]]] = {
            "power cut": lambda _, node: self._power_cut([node]),
            "power cut of both": lambda record, _: self._power_cut(record.copies),
            "agent of a copy": self._agent,
            "copy unplugged": lambda _, node: unplug(target, node, self._seconds()),
            "copies cut apart": lambda record, node: self._cut(node, record.copies),
            "copy without managers": lambda _, node: self._cut(node, target.manager_nodes),
            "primary without managers": self._isolate_primary,
            "stale copy alone": self._leave_stale_copy,
            "lost answer": self._lose_answer,
            "reboot": self._reboot,
            SHUTDOWN: self._shut_down,
            "process crash": self._crash,
            "disk error": self._disk_error,
            "full disk": self._full_disk,
            "lost image": self._lose_image,
            SNAPSHOT: self._return_to_any_snapshot,
            OLD_SNAPSHOT: self._return_to_old_snapshot,
        }
        self._acts = [acts[kind] for kind in profile if kind in acts]

    async def run(self) -> None:
        """Inject faults until cancelled; the world then ends the remaining ones."""
        while self._acts:
            await self._wait_for_occasion()
            if records := self._records():
                record = self._rng.choice(records)
                await self._rng.choice(self._acts)(record, self._rng.choice(record.copies))

    def _records(self) -> list[VolumeRecord]:
        return [volume.record for volume in self._target.truth.view.all_keyed(ReplicatedVolume)]

    async def _wait_for_occasion(self) -> None:
        """Wait a few seconds, or until a node has just begun to act on a new record."""
        before, is_eager = self._records(), self._rng.random() < 0.4
        for _ in range(self._rng.randint(1, 80)):
            await asyncio.sleep(0.1)
            if is_eager and self._records() != before:
                break
        await asyncio.sleep(self._rng.uniform(0.0, 0.3))

    def _seconds(self) -> float:
        """Return a duration, from too short to be noticed to long enough for a failover."""
        return self._rng.uniform(0.05, self._rng.choice((1.0, 6.0, 14.0)))

    def _say(self, what: str) -> None:
        self._target.truth.say(f"fault: {what}")

    async def _power_cut(self, nodes: Sequence[NodeID]) -> None:
        for node in nodes:
            self._say(f"host {node} lost its power")
            self._target.lose_power(node)
        for node in self._rng.sample(nodes, len(nodes)):
            await asyncio.sleep(self._seconds())
            self._say(f"host {node} is back")
            self._target.power_on(node)

    async def _reboot(self, _: VolumeRecord, node: NodeID) -> None:
        self._say(f"host {node} shuts down")
        await self._target.replicating[node].stop_volumes(self._seconds())
        await self._power_cut([node])

    async def _shut_down(self, record: VolumeRecord, node: NodeID) -> None:
        self._say(f"host {node} begins to shut down")
        with suppress(TimeoutError):
            async with asyncio.timeout(self._seconds()):
                await self._target.hosts[node].wait_for_moves()
        if self._rng.random() < 0.3:
            await self._power_cut([other for other in record.copies if other != node])
        await self._rng.choice((self._reboot, self._agent))(record, node)

    async def _lose_answer(self, record: VolumeRecord, _: NodeID) -> None:
        """Unplug a primary as soon as its next request is in the store."""
        truth, asking = self._target.truth, asyncio.Queue[NodeID]()

        def watch(revision: Revision) -> None:
            for event in revision.events:
                if isinstance(stored := event.after, NodeReplication) and stored.report:
                    copy = stored.report.copy_of(record.uid)
                    if copy is not None and copy.request is not None:
                        asking.put_nowait(copy.record.primary)

        truth.checks.append(watch)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(10.0):
                    node = await asking.get()
                await unplug(self._target, node, self._seconds())
        finally:
            truth.checks.remove(watch)

    async def _agent(self, _: VolumeRecord, node: NodeID) -> None:
        host = self._target.hosts[node]
        self._say(f"agent {node} killed")
        host.kill()
        await asyncio.sleep(self._seconds())
        if host.powered:
            self._say(f"agent {node} started")
            host.begin()

    async def _cut(self, node: NodeID, others: Sequence[NodeID], at_least: float = 0) -> None:
        self._say(f"no link between {node} and {', '.join(others)}")
        for other in others:
            self._target.network.cut(node, other)
        await asyncio.sleep(at_least + self._seconds())
        for other in others:
            self._target.network.heal(node, other)
        self._say(f"link between {node} and {', '.join(others)}")

    async def _isolate_primary(self, record: VolumeRecord, _: NodeID) -> None:
        """Have a primary deposed that lives, and may still reach its copy."""
        await self._cut(record.primary, self._target.manager_nodes, NOTICED_SECONDS)

    async def _leave_stale_copy(self, record: VolumeRecord, _: NodeID) -> None:
        """Have the other copy dropped, and then lose the primary."""
        await self._cut(record.primary, record.copies, NOTICED_SECONDS)
        await unplug(self._target, record.primary, NOTICED_SECONDS + self._seconds())

    async def _crash(self, record: VolumeRecord, node: NodeID) -> None:
        copy = self._target.data_paths[node].copy(record.uid)
        crashes = [copy.crash_engine, copy.crash_link]
        crash = self._rng.choice(crashes) if copy.state.engine else copy.crash_server
        self._say(f"{crash.__name__} of {record.name} on {node}")
        crash()

    async def _disk_error(self, _: VolumeRecord, node: NodeID) -> None:
        disk = self._target.data_paths[node].disk
        self._say(f"the disk of {node} fails")
        disk.is_broken = True
        await asyncio.sleep(self._seconds())
        disk.is_broken = False
        self._say(f"the disk of {node} works")

    async def _full_disk(self, _: VolumeRecord, node: NodeID) -> None:
        disk = self._target.data_paths[node].disk
        self._say(f"the disk of {node} is full")
        capacity, disk.capacity = disk.capacity, 0
        await asyncio.sleep(self._seconds())
        disk.capacity = max(capacity, disk.capacity)
        self._say(f"the disk of {node} has room")

    async def _lose_image(self, record: VolumeRecord, node: NodeID) -> None:
        """Reboot a node without one of two current images, once in a run."""
        target = self._target
        if record.is_redundant and record.phase is Phase.REPLICATED and not target.needs_person:
            self._say(f"{node} loses its image of {record.name}")
            target.needs_person = True
            target.lose_power(node)
            target.data_paths[node].disk.images.pop(record.uid, None)
            target.acknowledgements.destroyed.add((node, record.uid))
            await self._power_cut([node])

    async def _return_to_any_snapshot(self, _: VolumeRecord, node: NodeID) -> None:
        async with self._target.snapshot_turn:
            snapshot = await self._aged_snapshot(node)
            if self._can_spare(node, snapshot):
                await self._return_to(node, snapshot)

    async def _return_to_old_snapshot(self, record: VolumeRecord, node: NodeID) -> None:
        """Once in a run; the other copy's host may lose its power at the same moment."""
        target, snapshot = self._target, await self._aged_snapshot(node)
        known = target.truth.view.keyed(NodeHistories, node)
        is_old = known is not None and all(
            saved.sent_generation
            and (copy := known.copy_of(uid))
            and saved.sent_generation < copy.newest
            for uid, saved in snapshot.saved.items()
        )
        if is_old and not target.needs_person and self._can_spare(node, snapshot):
            target.needs_person = True
            others = [n for n in record.copies if n != node and self._rng.random() < 0.6]
            await self._return_to(node, snapshot, others)

    async def _aged_snapshot(self, node: NodeID) -> Snapshot:
        self._say(f"a snapshot of {node} is taken")
        snapshot = self._target.replicating[node].take_snapshot()
        await asyncio.sleep(self._seconds() + self._rng.choice((0.0, 11.0)))
        return snapshot

    def _can_spare(self, node: NodeID, snapshot: Snapshot) -> bool:
        """Whether each volume of a node has another current copy, and had one back then."""
        now = [record for record in self._records() if node in record.copies]
        then = [saved.record for saved in snapshot.saved.values()]
        return {record.uid for record in now} == snapshot.saved.keys() and all(
            record.is_redundant and record.phase is Phase.REPLICATED for record in (*now, *then)
        )

    async def _return_to(
        self, node: NodeID, snapshot: Snapshot, others: Sequence[NodeID] = ()
    ) -> None:
        target = self._target
        self._say(f"{node} returns to its snapshot")
        target.lose_power(node)
        target.replicating[node].return_to(snapshot)
        target.returned.add(node)
        target.acknowledgements.destroyed |= {(node, uid) for uid in snapshot.saved}
        await self._power_cut([node, *others])
        await until(lambda: not target.acknowledgements.destroyed, seconds=600, pause=0.1)

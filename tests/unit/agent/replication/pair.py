"""Two nodes with real replicators on simulated disks. The test plays the leader."""

import asyncio
import functools
from collections.abc import Awaitable, Callable, Collection, Mapping
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from agent.replication.copy import Environment
from agent.replication.data_path import CHUNK
from agent.replication.node_copies import NodeCopies
from agent.replication.peers import Peer
from agent.replication.saved_state import SavedState
from manager.orchestration.replication import rules
from shoal.model.errors import Internal, Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.history import AssignedHistory, CopyHistory
from shoal.model.replication.records import AssignedReplication, Discard, Phase, VolumeRecord
from shoal.model.replication.reports import Ask, CopyReport
from tests import polling
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_data_path import SimulatedCopy, SimulatedDataPath, files_of
from tests.doubles.simulated_disks import Chunks, Lan
from tests.simulation.virtual_time import run_virtually

A, B = NodeID("a"), NodeID("b")
UID, NAME, SIZE = "uid", "data", 128 * CHUNK
NEW = VolumeRecord(
    name=NAME,
    uid=UID,
    epoch=1,
    phase=Phase.CREATING,
    primary=A,
    copies=(A, B),
    current=(A,),
    size=SIZE,
)
_ORIGINAL = Path("/original")


until = partial(polling.until, seconds=120, pause=0.01)


class States:
    """A `StateStore` in memory."""

    def __init__(self) -> None:
        self.saved: dict[str, SavedState] = {}
        self.is_broken = False

    async def load(self) -> list[SavedState]:
        return list(self.saved.values())

    async def save(self, state: SavedState) -> None:
        await asyncio.sleep(0.005)
        if self.is_broken:
            raise Internal("Input/output error")
        self.saved[state.record.uid] = state

    async def remove(self, uid: str) -> None:
        self.saved.pop(uid, None)


class Volumes:
    """A `VolumeHost` with one name. `ended` lists whether each `vacate` killed."""

    def __init__(self, directories: dict[Path, Chunks]) -> None:
        self._directories = directories
        self.is_held = self.is_open = self.has_user = False
        self.plain: Chunks | None = None
        self.ended: list[bool] = []

    @property
    def original(self) -> Chunks | None:
        return self._directories.get(_ORIGINAL)

    def held(self) -> Collection[str]:
        return [NAME] if self.is_held else []

    async def hold(self, name: str, labels: Mapping[str, str]) -> None:
        self.is_held = True

    async def hold_directory(self, name: str) -> Path:
        if self.plain is not None:
            self._directories[_ORIGINAL], self.plain, self.is_held = self.plain, None, True
        return _ORIGINAL

    async def open(self, name: str, mount: Path) -> None:
        self.is_open = True

    def close(self, name: str, reason: str) -> None:
        self.is_open = False

    def is_in_use(self, name: str) -> bool:
        return self.has_user

    async def vacate(self, name: str, reason: str, *, kill: bool) -> None:
        if self.has_user:
            self.ended.append(kill)
        self.is_open = self.has_user = False

    async def replace_original(
        self, name: str, extract: Callable[[Path], Awaitable[None]]
    ) -> None:
        await extract(_ORIGINAL)

    async def drop_original(self, name: str) -> None:
        self._directories.pop(_ORIGINAL, None)

    async def restore_original(self, name: str) -> None:
        self.plain, self.is_held = self._directories.pop(_ORIGINAL), False

    async def forget(self, name: str) -> None:
        await self.drop_original(name)
        self.is_held = False


class Node:
    """A node's disk and processes, and its agent while that runs."""

    def __init__(self, node: NodeID, pair: Pair) -> None:
        self.id, self._pair = node, pair
        self.data_path = SimulatedDataPath(node, pair.lan)
        self.data_path.pause = lambda: 0.005
        self.states, self.volumes = States(), Volumes(self.data_path.directories)
        self.agent: NodeCopies
        self.task: asyncio.Task[None] | None = None

    @property
    def copy(self) -> SimulatedCopy:
        return self.data_path.copy(UID)

    @property
    def report(self) -> CopyReport:
        return self.agent.report().copy_of(UID) or CopyReport(record=replace(NEW, epoch=0))

    @property
    def history(self) -> CopyHistory:
        return self.agent.histories()[0]

    @property
    def files(self) -> Chunks:
        return files_of(self.copy.image.contents()) if self.copy.image else {}

    async def start(self) -> None:
        async def require() -> None:
            """Every node is able."""

        async def measure(directory: Path) -> tuple[int, int]:
            files = self.data_path.files_in(directory)
            return len(files) * CHUNK, len(files)

        environment = Environment(
            data_path=self.data_path,
            states=self.states,
            peers=self,
            host=self.volumes,
            ids=self._pair.ids,
            address=lambda: self.id,
            require=require,
            measure=measure,
        )
        self.agent = NodeCopies(self.id, environment, lambda: None)
        await self.agent.restore()
        self.task = self._pair.group.create_task(self.agent.run())

    async def kill_agent(self) -> None:
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait([self.task])
        self.task, self.volumes.is_open = None, False

    async def lose_power(self) -> None:
        await self.kill_agent()
        self.data_path.lose_power()

    def snapshot(self) -> Callable[[], Awaitable[None]]:
        """Return a function that cuts the power, and boots from the disk as it is now."""
        disk = deepcopy((self.states.saved, self.data_path.disk.images))

        async def go_back() -> None:
            await self.lose_power()
            self.states.saved, self.data_path.disk.images = deepcopy(disk)
            await self.start()

        return go_back

    async def commit(self, chunk: int, data: bytes) -> None:
        files = self.copy.open()
        try:
            await files.write(chunk, data)
            await files.flush()
        finally:
            files.close()

    def to(self, node: NodeID, address: str) -> Peer:
        other = self._pair.nodes[node]
        if other.task is None or self._pair.lan.unplugged:
            raise Unavailable("no route to host")
        return other.agent.peer(self.id, UID)


class Pair:
    """The nodes `a` and `b`, and the newest record."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.group, self.lan, self.ids = group, Lan(), SeededIds(0)
        self.a, self.b = Node(A, self), Node(B, self)
        self.nodes = {A: self.a, B: self.b}
        self.record = replace(NEW, epoch=0)
        self.histories = (AssignedHistory(uid=UID),)

    def publish(self, record: VolumeRecord, *to: Node, **changes: Any) -> None:
        """Send a record with the next epoch, by default to both nodes."""
        self.record = replace(record, epoch=self.record.epoch + 1, **changes)
        self.send(*to)

    def promote_by_hand(self, node: Node) -> None:
        self.histories = (AssignedHistory(uid=UID, chosen_epoch=self.record.epoch + 1),)
        self.publish(rules.promoted(self.record, node.id))

    def send(self, *to: Node) -> None:
        assigned = AssignedReplication(
            records=(self.record,), addresses={A: A, B: B}, histories=self.histories
        )
        for node in to or self.nodes.values():
            node.agent.assign(assigned)

    async def discard(self, node: Node, *, keeps_directory: bool = False) -> None:
        epoch = self.record.epoch + 1
        order = Discard(name=NAME, uid=UID, epoch=epoch, keeps_directory=keeps_directory)
        node.agent.assign(AssignedReplication(discards=(order,)))
        await until(lambda: order in node.agent.report().discarded)

    async def asked(self, ask: Ask) -> None:
        """Wait until the primary asks for this at the newest epoch."""

        def is_asking() -> bool:
            request = self.nodes[self.record.primary].report.request
            return bool(request and (request.ask, request.epoch) == (ask, self.record.epoch))

        await until(is_asking)

    async def grant_drop(self) -> None:
        await self.asked(Ask.DROP)
        self.publish(rules.dropped(self.record, self.record.secondary))

    async def grant_join(self) -> None:
        await self.asked(Ask.JOIN)
        self.publish(rules.joined(self.record, self.record.secondary))
        primary = self.nodes[self.record.primary]
        await until(lambda: primary.volumes.is_open and primary.report.record == self.record)

    async def create(self) -> None:
        """Make a volume with two current copies and one file, which a container uses."""
        self.publish(NEW)
        await self.grant_join()
        await self.a.commit(1, b"first")
        self.a.volumes.has_user = True


def with_pair(test: Callable[[Pair], Awaitable[None]]) -> Callable[[], None]:
    """Run a test in virtual time, with both agents started."""

    async def main() -> None:
        async with asyncio.TaskGroup() as group:
            pair = Pair(group)
            for node in pair.nodes.values():
                await node.start()
            await test(pair)
            for node in pair.nodes.values():
                await node.kill_agent()

    def run() -> None:
        run_virtually(main())

    functools.update_wrapper(run, test)
    del vars(run)["__wrapped__"]  # else pytest takes `pair` for a fixture
    return run

"""A simulated host whose agent has the real replicators."""

import asyncio
import random
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol, override

from msgspec.structs import replace

from agent.cluster.running_node import RunningNode
from agent.replication import decider
from agent.replication.copy import Environment
from agent.replication.data_path import CHUNK
from agent.replication.decider import CopyPlan, Facts
from agent.replication.node_copies import NodeCopies
from agent.replication.peers import PeerRequest
from agent.replication.saved_state import SavedState
from shoal.model.assignment import AssignedVolumes
from shoal.model.cluster_backups import HostState
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.records import AssignedReplication
from shoal.model.volumes.locations import HostVolumes
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_data_path import SimulatedDataPath
from tests.doubles.simulated_disks import Image
from tests.simulation.hosts import Host, HostWitness
from tests.simulation.network import Network
from tests.simulation.replication.acknowledgements import Acknowledgements
from tests.simulation.replication.containers import VolumeEngine
from tests.simulation.replication.peers import SimulatedPeers
from tests.simulation.truth import Truth
from tests.simulation.users import host_size, plan

CAPACITY = 10 << 30
CAPACITY_SECONDS = 5.0


class Scene(HostWitness, Protocol):
    """The cluster around a host."""

    truth: Truth
    network: Network
    acknowledgements: Acknowledgements
    data_paths: dict[NodeID, SimulatedDataPath]

    @property
    def replicating(self) -> Mapping[NodeID, ReplicatingHost]: ...


class Snapshot(NamedTuple):
    """A host's copies and their saved states at one moment."""

    saved: dict[str, SavedState]
    images: dict[str, Image]


class _StateFiles:
    """Implements `StateStore` for one run of an agent, whose writes end with it."""

    def __init__(self, saved: dict[str, SavedState], data_path: SimulatedDataPath) -> None:
        self._saved = saved
        self._data_path = data_path

    def end(self) -> None:
        self._saved = dict(self._saved)

    async def load(self) -> list[SavedState]:
        return list(self._saved.values())

    async def save(self, state: SavedState) -> None:
        async with self._data_path.step():
            if self._data_path.disk.is_broken:
                raise Unavailable("Input/output error")
            self._saved[state.record.uid] = state

    async def remove(self, uid: str) -> None:
        async with self._data_path.step():
            self._saved.pop(uid, None)


class ReplicatingHost(Host):
    """A host with a data path, and a container engine that has volumes."""

    def __init__(
        self, node: NodeID, scene: Scene, rng: random.Random, group: asyncio.TaskGroup
    ) -> None:
        self._scene = scene
        self._saved: dict[str, SavedState] = {}
        self._calls: list[asyncio.Task[Any]] = []
        self._copies: NodeCopies | None = None
        self._peers: SimulatedPeers | None = None
        self._plans: dict[str, str] = {}
        self.is_shutting_down = False
        self.data_path = scene.data_paths[node]
        self.data_path.pause = lambda: rng.choice((0.0, 0.002, 0.002, 0.02, 0.1))
        self.data_path.grows_mounted = rng.random() < 0.7
        self._states = _StateFiles(self._saved, self.data_path)
        self.engine = VolumeEngine(
            node, self.data_path, scene.acknowledgements, self._say, rng, group
        )
        self.engine.saved_epoch = self._saved_epoch
        self.engine.on_change = self._report_soon
        size = host_size(rng)
        super().__init__(
            node, size, scene.network, plan, scene, rng, group, containers=self.engine
        )

    @override
    def kill(self) -> None:
        self._states.end()
        if self._peers is not None:
            self._peers.is_killed = True
        self._copies, self.is_shutting_down = None, False
        for call in self._calls:
            call.cancel()
        super().kill()

    @override
    def lose_power(self) -> None:
        super().lose_power()
        self.data_path.lose_power()

    def take_snapshot(self) -> Snapshot:
        return Snapshot(dict(self._saved), deepcopy(self.data_path.disk.images))

    def return_to(self, snapshot: Snapshot) -> None:
        """Replace the disk of a host that is off."""
        self._saved, self.data_path.disk.images = snapshot
        self.data_path.lose_power()

    async def stop_volumes(self, seconds: float) -> None:
        """Stop the primaries cleanly before a shutdown, or give up after `seconds`."""
        if self._copies is not None:
            self.is_shutting_down = True
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._copies.stop_cleanly()

    def state(self) -> HostState:
        """Return what the agent tells a manager that restores a backup."""
        assert self.agent is not None
        return replace(self.agent.host_state(), volumes=self._volume_names())

    def answer(self, caller: NodeID, method: str, request: PeerRequest) -> asyncio.Task[Any]:
        async def handle() -> object:
            try:
                if self._copies is None:
                    return Unavailable("connection refused")
                return await getattr(self._copies.peer(caller, request.uid), method)(request)
            except ClusterError as error:
                return error

        self._calls = [call for call in self._calls if not call.done()]
        self._calls.append(self._group.create_task(handle()))
        return self._calls[-1]

    @override
    async def _run_agent(self, agent: RunningNode) -> None:
        self.engine.close_all()
        self._states = _StateFiles(self._saved, self.data_path)
        copies = NodeCopies(self.node, self._environment(), agent.description_changed)
        await copies.restore()
        copies.set_capacity("", self.data_path.disk.free)
        self._copies = copies
        async with asyncio.TaskGroup() as group:
            group.create_task(copies.run())
            group.create_task(self._follow_capacity(copies))
            await super()._run_agent(agent)

    @override
    def _volumes(self) -> HostVolumes | None:
        if self._copies is None:  # the agent was killed
            return None
        return HostVolumes(
            local=self._volume_names(),
            replication=self._copies.report(),
            histories=self._copies.histories(),
        )

    @override
    async def _assign_volumes(self, assigned: AssignedVolumes) -> None:
        await self.engine.assign(assigned)

    @override
    def _assign_replication(self, assigned: AssignedReplication) -> None:
        if self._copies is not None:
            self._copies.assign(assigned)

    def _environment(self) -> Environment:
        self._peers = SimulatedPeers(
            self.node, self._scene.replicating, self._network, self._group
        )
        return Environment(
            data_path=self.data_path,
            states=self._states,
            peers=self._peers,
            host=self.engine,
            ids=SeededIds(self._rng.getrandbits(64)),
            address=lambda: self.node,
            require=partial(asyncio.sleep, 0),
            measure=self._measure,
            decide=self._decide,
        )

    def _decide(self, facts: Facts) -> CopyPlan:
        """Decide, and add each new plan to the trace."""
        made, record = decider.decide(facts), facts.record
        said = ", ".join(step for step in (made.step, *made.jobs) if step is not None)
        if said and said != self._plans.get(record.uid):
            self._say(f"{record.name} e{record.epoch}: {said}")
        self._plans[record.uid] = said
        return made

    async def _follow_capacity(self, copies: NodeCopies) -> None:
        while True:
            await asyncio.sleep(CAPACITY_SECONDS)
            copies.set_capacity("", self.data_path.disk.free)

    async def _measure(self, directory: Path) -> tuple[int, int]:
        files = len(self.data_path.files_in(directory))
        return files * CHUNK, files

    def _volume_names(self) -> tuple[str, ...]:
        return (*self.engine.plain, *self.engine.held())

    def _saved_epoch(self, name: str) -> int:
        records = (state.record for state in self._saved.values())
        return max(record.epoch for record in records if record.name == name)

    def _report_soon(self) -> None:
        if self.agent is not None:
            self.agent.description_changed()

    def _say(self, what: str) -> None:
        self._scene.truth.say(f"{self.node}: {what}")

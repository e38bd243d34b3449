"""A simulated cluster whose services write to replicated volumes, under faults.

`simulate(seed)` does one run. It has its own seeds: the general runs have no replicated volume.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import override

from manager.backup.cluster.snapshot import Record
from manager.orchestration.control_loop.table import TABLE
from manager.store.memory import Memory
from shoal.model.assignment import Assignments, Stamp
from shoal.model.ids import NodeID
from shoal.model.replication.history import NodeHistories
from shoal.model.spec.service import ServiceSpec
from tests.doubles.simulated_data_path import SimulatedDataPath
from tests.doubles.simulated_disks import Lan
from tests.simulation import faults
from tests.simulation.components import REAL
from tests.simulation.managers import Manager
from tests.simulation.replication.acknowledgements import Acknowledgements
from tests.simulation.replication.at_rest import reasons_not_at_rest
from tests.simulation.replication.faults import (
    CABLES,
    DATA_PATH,
    OLD_SNAPSHOT,
    POWER,
    SNAPSHOT,
    VolumeFaults,
)
from tests.simulation.replication.nodes import CAPACITY, ReplicatingHost
from tests.simulation.replication.restores import take_backup, take_over
from tests.simulation.replication.users import APPS, Operator
from tests.simulation.store import WitnessedEtcd
from tests.simulation.truth import Revision
from tests.simulation.users import User
from tests.simulation.world import History, Size, World, run_world

TURMOIL_SECONDS = 40.0
GENERAL = (*faults.STORE, *faults.NETWORK, *faults.PROCESSES)
MOVES, CONVERSIONS, RESTORE = "moves", "conversions", "restore"
PROFILES: Sequence[Sequence[str]] = (
    (*POWER, *CABLES),
    (*POWER, *CABLES, *DATA_PATH),
    (*POWER, *CABLES, *GENERAL),
    (*POWER, *CABLES, MOVES),
    (*POWER, *CABLES, MOVES, CONVERSIONS),
    (*POWER, *CABLES, MOVES, RESTORE),
    (*POWER, *CABLES, *DATA_PATH, *GENERAL, MOVES, CONVERSIONS),
    (SNAPSHOT,),
    (*POWER, *CABLES, MOVES, *[OLD_SNAPSHOT] * 8),
)


class ReplicationWorld(World):
    """The cluster of one run.

    Attributes:
        needs_person: a fault has occurred after which a volume may wait for `volume promote`.
        returned: the hosts that have returned to a snapshot.
    """

    profiles = PROFILES

    def __init__(self, seed: int, group: asyncio.TaskGroup, size: Size | None = None) -> None:
        self.data_paths: dict[NodeID, SimulatedDataPath] = {}
        self.replicating: dict[NodeID, ReplicatingHost] = {}
        self.needs_person = False
        self.returned: set[NodeID] = set()
        self.snapshot_turn = asyncio.Lock()
        super().__init__(seed, TABLE, REAL, group, size)
        self.operator = Operator(
            self._new_rng(),
            self.user(),
            self.acknowledgements,
            lambda: list(self.managers.values()),
        )

    @override
    def _prepare(self) -> None:
        """Use only the checks of volumes: a fence or a restore breaks some general ones."""
        self.acknowledgements = Acknowledgements(self.truth, self.data_paths)
        self.truth.checks = [self.acknowledgements.check, self._check_suspicions]
        self._lan = Lan(self._new_rng())
        self._lan.delay = self.network.packet_delay

    def _check_suspicions(self, revision: Revision) -> None:
        """No other fault is taken for a snapshot."""
        for event in revision.events:
            if isinstance(known := event.after, NodeHistories):
                node = known.id.partition("/")[2]
                if node not in self.returned and any(copy.is_older for copy in known.copies):
                    self.truth.report(f"{node} is suspected of a snapshot")

    @override
    def _new_host(self, name: NodeID) -> ReplicatingHost:
        self.data_paths[name] = SimulatedDataPath(name, self._lan, CAPACITY)
        self.replicating[name] = ReplicatingHost(name, self, self._new_rng(), self._group)
        return self.replicating[name]

    @override
    def received(self, node: NodeID, assignments: Assignments) -> None:
        """Check nothing."""

    @override
    def applied(self, node: NodeID, before: Stamp, after: Stamp) -> None:
        """Check nothing."""

    @override
    async def live(self) -> None:
        await super().live()
        for host in self.hosts.values():  # so that none calls a peer while the TaskGroup ends
            host.kill()
        await asyncio.sleep(0.001)

    async def deploy(self, specs: Sequence[ServiceSpec]) -> None:
        for spec in specs:
            await next(iter(self.managers.values())).operations.services.create(spec)

    @override
    async def _turmoil(self) -> None:
        rng = self._rng
        profile = rng.choice(self.profiles)
        self.truth.say(f"turmoil: {', '.join(profile)}")
        await self.deploy(rng.choice(APPS))
        general = [kind for kind in profile if kind in GENERAL]
        work = [VolumeFaults(self, self._new_rng(), profile).run() for _ in range(2)]
        work.append(faults.FaultInjector(self, self._new_rng(), general).run())
        if MOVES in profile:
            work.append(self.operator.run(converts=CONVERSIONS in profile))
        async with asyncio.TaskGroup() as group:
            acting = [group.create_task(each) for each in work]
            if RESTORE in profile:
                await asyncio.sleep(rng.uniform(0.0, TURMOIL_SECONDS / 2))
                backup = take_backup(self.etcd)
                await self._live_for(rng.uniform(0.0, TURMOIL_SECONDS))
                await self.restore(backup, is_forced=rng.random() < 0.3)
            await self._live_for(TURMOIL_SECONDS / (2 if RESTORE in profile else 1))
            for task in acting:
                task.cancel()

    async def _live_for(self, seconds: float) -> None:
        """Wait, but not beyond a violation."""
        try:
            async with asyncio.timeout(seconds):
                await self.truth.violated.wait()
        except TimeoutError:
            return

    async def restore(self, backup: Sequence[Record], *, is_forced: bool = False) -> None:
        """Lose all managers, and make one of their hosts the only one, with an old store."""
        me = self._rng.choice(self.manager_nodes)
        self.truth.say(f"{me} {'forces a new cluster' if is_forced else 'restores a backup'}")
        for node in self.manager_nodes:
            self.kill_manager(node)
        self.manager_nodes = ()
        self.hosts[me].powered = True
        self.hosts[me].begin()
        await asyncio.sleep(2.0)
        lost, self.needs_person = self.etcd, True
        lost.quorum = False
        self.truth.view, self.truth.leader = Memory(), ""
        self.etcd = WitnessedEtcd(self._new_rng(), self.truth.witness)
        reached = {
            node: host
            for node, host in self.replicating.items()
            if host.agent is not None and self.network.linked(me, node) and not is_forced
        }
        states = {node: host.state() for node, host in reached.items()}
        kv, view = self.etcd.client_of("restorer"), self.truth.view
        self.acknowledgements.is_restoring = True
        await take_over(kv, view, backup, me, states if me in states else None, self._rng)
        self.acknowledgements.is_restoring = False
        self.manager_nodes = (me,)
        self.start_manager(me)
        cluster = view.cluster()
        assert cluster is not None
        for host in reached.values():
            if host.agent is not None:
                await host.agent.follow(self._addresses(), cluster.incarnation)

    @override
    def _heal(self) -> None:
        for data_path in self.data_paths.values():
            data_path.disk.is_broken, data_path.disk.capacity = False, CAPACITY
        for node, host in self.replicating.items():
            if host.is_shutting_down:
                self.lose_power(node)
        super()._heal()

    @override
    async def _settle(self, user: User, manager: Manager, attempt: int) -> None:
        await super()._settle(user, manager, attempt)
        if self.needs_person and attempt > 0:
            await self.operator.promote_best_copies(manager)

    @override
    def _reasons_not_at_rest(self) -> list[str]:
        own = reasons_not_at_rest(self.truth, self.replicating, self.acknowledgements)
        return [*own] or super()._reasons_not_at_rest()


def simulate(seed: int, profile: Sequence[str] = (), size: Size | None = None) -> History:
    """Run one simulation; with a `profile`, use only those faults and requests."""

    class ProfiledWorld(ReplicationWorld):
        profiles = (profile,) if profile else PROFILES

    world = run_world(partial(ProfiledWorld, seed, size=size))
    return History(seed, tuple(world.trace), tuple(world.truth.violations), __package__)

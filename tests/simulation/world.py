"""A whole cluster in one process: real managers and agents on a simulated store and network.

`simulate(seed)` does one run: first users and faults at the same time, then no faults until the
cluster converges. The same seed gives the same trace in every process.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from manager.cluster_objects.networks import ingress_network
from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from manager.store.commit import Commit
from manager.store.kv import Member
from manager.store.memory import Memory
from shoal.model.assignment import Assignments, ManagerAddress, Stamp
from shoal.model.changes import Create, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NetworkID, NodeID, TaskID
from shoal.model.objects import Cluster, ManagerInfo, Network, Node
from shoal.model.states import NodeRole
from tests.doubles.environment import OutsideServices
from tests.doubles.fake_controller import ContainerEvent
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import Faults
from tests.polling import until
from tests.simulation.administrator import administer
from tests.simulation.at_rest import reasons_not_at_rest
from tests.simulation.checks import (
    AcknowledgedWrites,
    Containers,
    LeaderWrites,
    TaskStates,
    UniqueResources,
)
from tests.simulation.components import REAL, Components
from tests.simulation.draining import ConnectionDraining
from tests.simulation.faults import PROFILES, FaultInjector
from tests.simulation.finished_updates import FinishedUpdates
from tests.simulation.hosts import CLUSTER, Host
from tests.simulation.jobs import Jobs
from tests.simulation.managers import Manager
from tests.simulation.network import LinkFaults
from tests.simulation.network import Network as Links
from tests.simulation.sent_assignments import SentAssignments
from tests.simulation.store import WitnessedEtcd
from tests.simulation.subnets import FreeSubnets
from tests.simulation.truth import Truth
from tests.simulation.unreachable_nodes import UnreachableNodes
from tests.simulation.updates import Readiness
from tests.simulation.users import User, host_size, initial_node_spec, plan
from tests.simulation.virtual_time import BEGIN, VirtualLoop, run_virtually
from tests.simulation.volumes import LocalVolumes

CALM_SECONDS = 3.0
TURMOIL_SECONDS = 22.0
REST_SECONDS = 180.0
LOOK_SECONDS = 2.0
SETTLE_EVERY = 10
ADMINISTERED_EVERY = 4
"""Only some runs have backups and alerts, which cost processor time."""


class Size(Struct, frozen=True):
    """A cluster has the nodes n1, n2 and so on. The first ones are its managers."""

    nodes: int
    managers: int


class History(Struct, frozen=True):
    """One run: its trace, and the messages of failed checks."""

    seed: int
    trace: tuple[str, ...]
    violations: tuple[str, ...]
    package: str = "tests.simulation"

    def report(self) -> str:
        """Return the first failed check, what led to it, and how to run it again."""
        first = next(
            (i for i, line in enumerate(self.trace) if "VIOLATED" in line), len(self.trace)
        )
        shown = self.trace[max(first - 120, 0) : first + 5]
        return "\n".join(
            (
                f"seed {self.seed}: {self.violations[0]}",
                *shown,
                f"again: pytest {self.package.replace('.', '/')} --seed {self.seed}",
                f"all of it: python -m {self.package} {self.seed}",
            )
        )


class World:
    """The simulated cluster of one run."""

    profiles: Sequence[Sequence[str]] = PROFILES

    def __init__(
        self,
        seed: int,
        table: Sequence[Row],
        components: Components,
        group: asyncio.TaskGroup,
        size: Size | None = None,
    ) -> None:
        self._rng = random.Random(seed)
        self._seed = seed
        self._table = table
        self._components = components
        self._group = group
        self.trace: list[str] = []
        self.truth = Truth(self.trace)
        self.expected = AcknowledgedWrites(self.truth)
        self.etcd = WitnessedEtcd(self._new_rng(), self.truth.witness)
        self.truth.stop = self._stop_store
        self.network = Links(self._new_rng(), group)
        self.outside = OutsideServices(self.network.send_syn)
        self.hosts: dict[NodeID, Host] = {}
        self.managers: dict[NodeID, Manager] = {}
        self._containers = Containers(self.truth, self.hosts)
        self._connection_draining = ConnectionDraining(
            self.truth, self.hosts, self._open_session
        )
        self._sent_assignments = SentAssignments(self.truth)
        self.network.on_assignments = self._sent_assignments.sent
        size = size or Size(self._rng.randint(3, 6), self._rng.choice((1, 3, 3)))
        names = [NodeID(f"n{i}") for i in range(1, size.nodes + 1)]
        self.manager_nodes = tuple(names[: size.managers])
        self._prepare()
        for name in names:
            self._make_host(name)

    def _prepare(self) -> None:
        """Set up the checks, before there are hosts."""
        self.truth.checks = [
            check.check
            for check in (
                self.expected,
                LeaderWrites(self.truth),
                TaskStates(self.truth),
                UniqueResources(self.truth),
                FreeSubnets(self.truth),
                self._containers,
                self._connection_draining,
                Jobs(self.truth),
                LocalVolumes(self.truth),
                Readiness(self.truth),
                UnreachableNodes(self.truth),
                FinishedUpdates(self.truth),
            )
        ]

    def _make_host(self, name: NodeID) -> Host:
        host = self.hosts[name] = self._new_host(name)
        host.on_role = lambda role: self._role_changed(name, role)
        return host

    def _new_host(self, name: NodeID) -> Host:
        return Host(
            name,
            host_size(self._rng),
            self.network,
            plan,
            self,
            self._new_rng(),
            self._group,
            self._components.worker,
        )

    def _open_session(self, node: NodeID) -> str:
        """Return the session of a node that is open at its manager; "" for none."""
        found = self.truth.view.node(node)
        if found is None or found.session is None:
            return ""
        manager = self.managers.get(found.session.manager)
        session = manager.sessions.of(node) if manager is not None else None
        return session.id if session is not None else ""

    # -- events of hosts

    def container_event(self, node: NodeID, task: TaskID, event: ContainerEvent) -> None:
        self._connection_draining.container_event(node, task, event)
        self._containers.container_event(node, task, event)

    def received(self, node: NodeID, assignments: Assignments) -> None:
        self._sent_assignments.received(node, assignments)

    def applied(self, node: NodeID, before: Stamp, after: Stamp) -> None:
        self._sent_assignments.applied(node, before, after)

    def _role_changed(self, node: NodeID, role: str) -> None:
        """Stop a manager that was demoted."""
        found = self.truth.view.node(node)
        if role != NodeRole.WORKER.value or node not in self.manager_nodes:
            return
        if found is not None and found.manager is not None:
            return
        self.truth.say(f"manager {node} ends: it is demoted")
        self.manager_nodes = tuple(manager for manager in self.manager_nodes if manager != node)
        self.kill_manager(node)
        self._count_members()

    def _new_rng(self) -> random.Random:
        return random.Random(self._rng.getrandbits(64))

    def _stop_store(self) -> None:
        self.etcd.quorum = False

    def _stand_still(self) -> None:
        """Called if the event loop is busy without any time passing."""
        self.truth.report("time stands still")
        self._stop_store()

    # -- a run

    async def live(self) -> None:
        """Do the whole run; end it early if a check fails."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.on_still = self._stand_still
        await self._create_cluster()
        for node in self.manager_nodes:
            self.start_manager(node)
        for host in self.hosts.values():
            host.begin(self._addresses())
        await asyncio.sleep(CALM_SECONDS)
        await self._turmoil()
        self._heal()
        await self._come_to_rest()

    async def _turmoil(self) -> None:
        profile = self._rng.choice(self.profiles)
        self.truth.say(f"turmoil: {', '.join(profile) or 'users only'}")
        users = [self.user() for _ in range(2)]
        injectors = [FaultInjector(self, self._new_rng(), profile) for _ in range(2)]
        async with asyncio.TaskGroup() as group:
            acting = [group.create_task(user.run()) for user in users]
            acting.append(group.create_task(self._join()))
            acting += [group.create_task(injector.run()) for injector in injectors]
            if self._seed % ADMINISTERED_EVERY == 0:
                acting.append(group.create_task(administer(self._new_rng(), self.managers)))
            try:
                async with asyncio.timeout(TURMOIL_SECONDS):
                    await self.truth.violated.wait()
            except TimeoutError:
                self.truth.say("turmoil is over")
            for task in acting:
                task.cancel()

    async def _join(self) -> None:
        """Let another host join, in some runs."""
        await asyncio.sleep(self._rng.uniform(2.0, 2 * TURMOIL_SECONDS))
        name = NodeID(f"n{len(self.hosts) + 1}")
        self.truth.say(f"{name} joins")
        await self._create([self._node(name)], "joined")
        # A join returns once a manager's cache has the node.
        await until(
            lambda: any(manager.memory.node(name) for manager in self.managers.values()),
            seconds=None,
        )
        self._make_host(name).begin(self._addresses())

    def user(self) -> User:
        return User(
            self._new_rng(), self.truth, self.expected, lambda: list(self.managers.values())
        )

    def _heal(self) -> None:
        """End all faults."""
        self.truth.say("all faults end")
        self.etcd.faults = Faults()
        if not self.etcd.quorum:
            self.etcd.quorum = True
        self.network.set_faults(LinkFaults())
        self.network.mend_all()
        for manager in self.managers.values():
            manager.kv.reachable = True
            manager.kv.lag = (0.0, 0.0)
        for node in self.hosts:
            self.power_on(node)
            self.start_manager(node)

    async def _come_to_rest(self) -> None:
        user = self.user()
        restless: list[str] = []
        for look in range(int(REST_SECONDS / LOOK_SECONDS)):
            await asyncio.sleep(LOOK_SECONDS)
            if self.truth.violations:
                return
            if look % SETTLE_EVERY == 1:
                manager = self._rng.choice(list(self.managers.values()))
                await self._settle(user, manager, look // SETTLE_EVERY)
            elif look > 1:
                restless = self._reasons_not_at_rest()
                if not restless:
                    self.truth.say("at rest")
                    return
        self.truth.report("no rest: " + "; ".join(restless[:9]))

    async def _settle(self, user: User, manager: Manager, attempt: int) -> None:
        """Do what only a person can do for the cluster to come to rest."""
        await user.settle(manager, patient=attempt == 0)

    def _reasons_not_at_rest(self) -> list[str]:
        return reasons_not_at_rest(self)

    # -- processes and hosts

    def _addresses(self) -> tuple[ManagerAddress, ...]:
        return tuple(ManagerAddress(node_id=n, address=n) for n in self.manager_nodes)

    def start_manager(self, node: NodeID) -> None:
        if (
            node in self.manager_nodes
            and node not in self.managers
            and self.hosts[node].powered
        ):
            self.managers[node] = Manager(
                node,
                self.etcd.client_of(node),
                self.network,
                self.outside,
                self._table,
                self._new_rng(),
                self._group,
                self._components,
            )

    def kill_manager(self, node: NodeID) -> None:
        found = self.managers.pop(node, None)
        if found is not None:
            found.kill()

    def lose_power(self, node: NodeID) -> None:
        self.hosts[node].lose_power()
        self.kill_manager(node)
        self._count_members()

    def power_on(self, node: NodeID) -> None:
        host = self.hosts[node]
        host.powered = True
        host.begin(self._addresses())
        self.start_manager(node)
        self._count_members()

    def _count_members(self) -> None:
        """Set whether the store has a quorum: more than half of the managers' hosts."""
        up = sum(1 for node in self.manager_nodes if self.hosts[node].powered)
        there = up > len(self.manager_nodes) // 2
        if there != self.etcd.quorum:
            self.truth.say("quorum" if there else "no quorum")
            self.etcd.quorum = there

    # -- the start

    async def _create_cluster(self) -> None:
        nodes = [self._node(node) for node in self.hosts]
        cluster = Cluster(id=CLUSTER, created_at=BEGIN, updated_at=BEGIN)
        ingress = ingress_network(NetworkID("ingress"), cluster, BEGIN)
        objects: tuple[Cluster | Node | Network, ...] = (cluster, ingress, *nodes)
        self.etcd.members = {
            number: Member(number, node, (f"http://{node}",))
            for number, node in enumerate(self.manager_nodes, 1)
        }
        await self._create(objects, "founded")

    async def _create(self, objects: Sequence[Cluster | Node | Network], why: str) -> None:
        """Write objects, as is done when a cluster is created or a host joins."""
        founder, ids = self.etcd.client_of("founder"), SeededIds(len(self.hosts))
        group = Group(tuple(Create(obj) for obj in objects), why)
        while self.truth.view.find(objects[0].id) is None:
            try:
                await Commit(founder, Memory(), ids).commit([group])
            except Unavailable:
                await asyncio.sleep(0.5)

    def _node(self, node: NodeID) -> Node:
        is_manager = node in self.manager_nodes
        role = NodeRole.MANAGER if is_manager else NodeRole.WORKER
        return Node(
            id=node,
            created_at=BEGIN,
            updated_at=BEGIN,
            spec=initial_node_spec(self._rng, role),
            role=role,
            manager=ManagerInfo(addr=node, member=node) if is_manager else None,
        )


class _Over(Exception):
    """Ends the TaskGroup of the simulation."""


async def _end() -> None:
    raise _Over


def simulate(
    seed: int,
    table: Sequence[Row] = TABLE,
    components: Components = REAL,
    faults: tuple[str, ...] = (),
) -> History:
    """Run one simulation; with `faults`, inject only those kinds."""

    class ProfiledWorld(World):
        profiles = (faults,) if faults else PROFILES

    world = run_world(partial(ProfiledWorld, seed, table, components))
    return History(seed, tuple(world.trace), tuple(world.truth.violations))


def run_world[W: World](make: Callable[[asyncio.TaskGroup], W]) -> W:
    """Create a world and run it in virtual time."""
    return run_virtually(_run_world(make))


async def _run_world[W: World](make: Callable[[asyncio.TaskGroup], W]) -> W:
    world: W | None = None
    try:
        async with asyncio.TaskGroup() as group:
            world = make(group)
            await world.live()
            group.create_task(_end())
    except* _Over:
        pass
    assert world is not None
    return world

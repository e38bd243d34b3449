"""Dispatchers of several managers on one simulated store, with fake agents."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, override

from msgspec.structs import replace

from agent.cluster.session.assignments import NOTHING, merge
from manager.cluster_objects.operations import RandomSources
from manager.daemon.wiring import Blueprint, ManagerParts
from manager.dispatcher.assignments.builder import DecryptedSecrets
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.keys import ROOT, status_key
from manager.store.kv import Prefix, Put
from manager.store.memory import Memory
from proto import dispatcher_pb2
from proto.convert import from_message, to_message
from shoal.common.clock import SystemClock
from shoal.model.assignment import Assignments, Difference, Stamp
from shoal.model.changes import Create, Group, Update
from shoal.model.ids import ClusterID, NetworkID, NodeID, TaskID
from shoal.model.objects import (
    Cluster,
    Endpoint,
    Network,
    NetworkAttachment,
    NetworkPool,
    Node,
    StoredObject,
    Task,
    TaskStatus,
)
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState
from tests import polling
from tests.doubles.environment import OutsideServices
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV
from tests.unit.manager.orchestration.allocator.objects import network, service, task

Ports = tuple[PortConfig, ...]

CLOCK = SystemClock()


BACK = NetworkID("back")


until = partial(polling.until, pause=0.005)


class Manager(ManagerParts):
    """One manager, of which only the parts that agents see run."""

    def __init__(self, etcd: SimulatedEtcd, name: str) -> None:
        self.decryptions = 0
        self.group: asyncio.TaskGroup | None = None
        memory, rng = Memory(), random.Random(2)
        sources = RandomSources(SeededIds(int(name[1:])), rng.randbytes, rng)
        env = OutsideServices().environment(NodeID(name), etcd.client(), memory, CLOCK, sources)
        blueprint = Blueprint(controllers=())
        super().__init__(Candidate(name, ""), memory, Sealer(b"k" * 32), env, blueprint)

    @override
    def decrypted_secrets(self) -> DecryptedSecrets:
        """Count each time that assignments are built."""
        self.decryptions += 1
        return super().decrypted_secrets()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as self.group:
            for work in (
                self.feed,
                self.lease,
                self.sessions,
                self.statuses,
                self.draining,
            ):
                self.group.create_task(work.run(), name="part")

    def die(self, etcd: SimulatedEtcd) -> None:
        """Stop at once. The lease ends as well."""
        lease = self.lease.lease
        assert self.group is not None
        assert isinstance(self.kv, SimulatedKV)
        self.kv.reachable = False
        self.sessions.end_all()
        self.group.cancel()
        if lease is not None:
            etcd.expire(lease)


class Agent:
    """A fake agent: applies assignments to its "kernel" after a delay, and reports that.

    `delay` returns that delay in seconds. While `stuck` is cleared, nothing is applied.
    """

    def __init__(self, name: str, delay: Callable[[], float] = lambda: 0.0) -> None:
        self.node = NodeID(name)
        self.delay = delay
        self.stuck = asyncio.Event()
        self.stuck.set()
        self.assignments = NOTHING
        self.applied: Stamp | None = None
        self.stamps: list[Stamp] = []
        self.differences: list[Difference] = []
        self.kernel = NOTHING
        self.manager: Manager | None = None
        self.heartbeat = 0.0
        self.heartbeat_acks = 0
        self.drained_at: dict[TaskID, float] = {}
        self.on_drained: Callable[[Agent, TaskID], None] = lambda agent, task: None
        self._open = asyncio.Event()
        self._session: Session | None = None

    def serves(self, which: TaskID) -> bool:
        """Whether this host would send a new request to a task."""
        by_name = any(
            endpoint.task_id == which and endpoint.serving
            for endpoint in self.kernel.endpoints.values()
        )
        ports = self.kernel.ingress.ports
        return by_name or any(b.address == which for port in ports for b in port.backends)

    async def open_session(self, manager: Manager) -> None:
        """Run one session, until `hang_up`."""
        self._session = open_session = Session(self, manager)
        await open_session.run()

    async def opened(self) -> None:
        await self._open.wait()

    def hang_up(self) -> None:
        self.manager = None
        self._open.clear()
        if self._session is not None:
            self._session.ended.set()

    def welcomed(self, manager: Manager) -> None:
        self.manager = manager
        self._open.set()

    def receive(self, assignments: dispatcher_pb2.AssignmentsMessage) -> Assignments:
        self.stamps.append(from_message(assignments.stamp, Stamp))
        difference = from_message(assignments.difference, Difference)
        self.differences.append(difference)
        self.assignments = merge(self.assignments, difference, complete=assignments.complete)
        for which in self.assignments.tasks.values():
            if which.drained and which.id not in self.drained_at:
                self.drained_at[which.id] = asyncio.get_running_loop().time()
                self.on_drained(self, which.id)
        return self.assignments


class Session:
    """One session between an agent and a manager, without gRPC."""

    def __init__(self, agent: Agent, manager: Manager) -> None:
        self._agent = agent
        self._manager = manager
        self._said: asyncio.Queue[dispatcher_pb2.AgentMessage | None] = asyncio.Queue()
        self._news: asyncio.Queue[tuple[int, Assignments]] = asyncio.Queue()
        self.ended = asyncio.Event()

    async def run(self) -> None:
        register = dispatcher_pb2.Register()
        if self._agent.applied is not None:
            to_message(self._agent.applied, register.applied)
        self._send(register=register)
        node, manager = self._agent.node, self._manager
        open_session = manager.dispatcher.serve_agent(node, self._requests(), self._receive)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._apply(), name="apply")
            group.create_task(self._beat(), name="beat")
            group.create_task(open_session, name="talk")
            await self.ended.wait()
            self._said.put_nowait(None)
            await until(lambda: manager.sessions.of(node) is None)
            group.cancel()

    def _send(self, **what: Any) -> None:
        self._said.put_nowait(dispatcher_pb2.AgentMessage(**what))

    async def _requests(self) -> AsyncIterator[dispatcher_pb2.AgentMessage]:
        while (message := await self._said.get()) is not None:
            yield message

    async def _receive(self, message: dispatcher_pb2.ManagerMessage) -> None:
        if self.ended.is_set():
            return  # the host has ended this session
        match message.WhichOneof("said"):
            case "welcome":
                self._agent.heartbeat = message.welcome.heartbeat_ns / 1e9
                self._agent.welcomed(self._manager)
            case "assignments":
                assignments = message.assignments
                self._news.put_nowait((assignments.sequence, self._agent.receive(assignments)))
            case "heartbeat_ack":
                self._agent.heartbeat_acks += 1
            case _:
                pass

    async def _apply(self) -> None:
        while True:
            sequence, assignments = await self._news.get()
            await asyncio.sleep(self._agent.delay())
            await self._agent.stuck.wait()
            if self.ended.is_set():
                return
            self._agent.kernel = assignments
            self._send(applied=dispatcher_pb2.Applied(sequence=sequence))

    async def _beat(self) -> None:
        while True:
            self._send(heartbeat=dispatcher_pb2.Heartbeat())
            await asyncio.sleep(self._agent.heartbeat or 1)


class World:
    """A store, managers and agents. Changes are written here as the leader does."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.etcd = SimulatedEtcd(self.rng)
        self.kv = self.etcd.client()
        self.memory = Memory()
        self.ids = SeededIds(seed)
        self.managers: dict[str, Manager] = {}
        self.agents: dict[str, Agent] = {}
        self.group: asyncio.TaskGroup

    async def commit(self, *objects: StoredObject, new: bool = True) -> int:
        changes = tuple(Create(stored) if new else Update(stored) for stored in objects)
        outcome = await Commit(self.kv, self.memory, self.ids).commit([Group(changes)])
        assert not outcome.conflicts
        await self.memory.wait_for(outcome.revision)
        return outcome.revision

    async def add(self, agent: Agent, manager: str) -> None:
        self.agents[agent.node] = agent
        await self.commit(Node(id=agent.node, addr="192.0.2.1", subnet=""))
        await self.connect(agent, manager)

    async def connect(self, agent: Agent, manager: str) -> None:
        self.group.create_task(agent.open_session(self.managers[manager]), name=agent.node)
        await agent.opened()

    async def task(self, name: str, node: str, *on: NetworkID, ports: Ports = ()) -> TaskID:
        """Create a running task with addresses on networks, and with published ports."""
        of = service(f"of-{name}", *on, ports=ports)
        await self.commit(replace(of, endpoint=Endpoint(ports=ports)))
        made = task(of, name, node_id=NodeID(node))
        status = TaskStatus(state=TaskState.RUNNING, addresses=(name,))
        addresses_of = tuple(
            NetworkAttachment(network_id=network_id, addresses=(f"10.0.9.{len(name)}/24",))
            for network_id in on
        )
        await self.commit(replace(made, status=status, networks=addresses_of))
        return made.id

    def found(self, which: TaskID) -> Task:
        found = self.memory.task(which)
        assert found is not None
        return found

    async def desire(self, which: TaskID, state: TaskState) -> int:
        return await self.commit(replace(self.found(which), desired_state=state), new=False)

    async def end(self, which: TaskID) -> None:
        status = encode(TaskStatus(state=TaskState.SHUTDOWN))
        done = await self.kv.txn((), (Put(status_key(which).encode(), status),))
        await self.memory.wait_for(done.revision)

    async def written(self) -> int:
        """Return how often managers have written what their sessions applied."""
        found = await self.kv.range(Prefix(f"{ROOT}applied/".encode()))
        return sum(pair.version for pair in found.kvs)


@asynccontextmanager
async def world(seed: int, managers: int) -> AsyncIterator[World]:
    """Run managers m1, m2, ..., with the network `back`."""
    made = World(seed)
    feed = Feed(made.kv, made.memory, random.Random(3))
    async with asyncio.TaskGroup() as made.group:
        made.group.create_task(feed.run(), name="feed")
        await feed.ready()
        pool = NetworkPool(subnet="10.0.9.0/24", gateway="10.0.9.1")
        back: Network = replace(network("back"), vni=4100, pools=(pool,))
        await made.commit(Cluster(id=ClusterID("c" * 25)), back)
        for number in range(1, managers + 1):
            manager = Manager(made.etcd, f"m{number}")
            made.managers[manager.node] = manager
            await made.commit(Node(id=manager.node))
            made.group.create_task(manager.run(), name=manager.node)
            await manager.feed.ready()
            await until(lambda manager=manager: manager.lease.lease is not None)  # type: ignore[misc]
        yield made
        for agent in made.agents.values():
            agent.hang_up()
        made.group.cancel()

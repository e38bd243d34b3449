"""A manager's dispatcher on a simulated store, over real gRPC and mutual TLS."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from manager.ca.authority import ClusterAuthority, Subject
from manager.cluster_objects.operations import RandomSources
from manager.daemon.wiring import Blueprint, ManagerParts
from manager.dispatcher.service import ACCESS
from manager.dispatcher.sessions import Sessions
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.memory import Memory
from proto.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from shoal.common.clock import SystemClock
from shoal.common.cluster import rpc
from shoal.common.pki.certificates import Role, new_csr_pem, new_key_pem
from shoal.common.pki.identity import CurrentIdentity, Identity, identity_of
from shoal.common.random_values import SystemIds
from shoal.model.assignment import ManagerAddress
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.ids import ClusterID, NodeID, ServiceID, TaskID
from shoal.model.objects import Cluster, ManagerInfo, Node, Service, Task, TaskStatus
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec
from shoal.model.states import NodeRole, TaskState
from tests.doubles.environment import OutsideServices
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV
from tests.polling import until

CLOCK = SystemClock()


class Lab:
    """A test cluster: a store, a CA, and managers that can be started and stopped."""

    def __init__(self) -> None:
        self.etcd = SimulatedEtcd(random.Random(1))
        self.ids = SystemIds()
        self.cluster = ClusterID(self.ids.new())
        self.authority = ClusterAuthority.create(CLOCK.now() - timedelta(hours=1))
        self.memory = Memory()
        self.nodes = 0
        self.stores: dict[str, SimulatedKV] = {}
        self.service = ServiceID(self.ids.new())

    def identity(self, node: NodeID, role: Role) -> Identity:
        key = new_key_pem()
        subject = Subject(
            node_id=node, role=role, cluster_id=self.cluster, addresses=("127.0.0.1",)
        )
        return identity_of(
            key_pem=key,
            certificate_pem=self.authority.sign(new_csr_pem(key), subject, CLOCK.now()),
            roots_pem=self.authority.roots_pem,
        )

    async def commit(self, *changes: Change) -> None:
        committer = Commit(self.etcd.client(), self.memory, SystemIds())
        outcome = await committer.commit([Group(tuple(changes))])
        assert not outcome.conflicts, outcome
        await self.memory.wait_for(outcome.revision)

    async def begin(self) -> None:
        spec = ServiceSpec(
            name="web",
            task_template=TaskSpec(container_spec=ContainerSpec(image="busybox", args=("x",))),
        )
        await self.commit(
            Create(Cluster(id=self.cluster)), Create(Service(id=self.service, spec=spec))
        )

    async def add_node(self, node: NodeID, manager: str = "") -> None:
        info = ManagerInfo(addr=manager) if manager else None
        role = NodeRole.MANAGER if manager else NodeRole.WORKER
        self.nodes += 1
        made = Node(
            id=node,
            role=role,
            spec=NodeSpec(role=role.value),
            manager=info,
            subnet=f"10.128.{self.nodes}.0/24",
            addr="127.0.0.1",
        )
        await self.commit(Create(made))

    async def add_task(self, node: NodeID, **fields: Any) -> TaskID:
        task = TaskID(self.ids.new())
        service = self.memory.service(self.service)
        assert service is not None
        await self.commit(
            Create(
                Task(
                    id=task,
                    service_id=self.service,
                    spec_version=1,
                    service_spec=service.spec,
                    slot=1,
                    node_id=node,
                    status=TaskStatus(state=TaskState.ASSIGNED),
                    **fields,
                )
            )
        )
        return task

    async def desire(self, task: TaskID, state: TaskState) -> None:
        present = self.memory.task(task)
        assert present is not None
        await self.commit(Update(replace(present, desired_state=state)))

    async def delete(self, task: TaskID) -> None:
        present = self.memory.task(task)
        assert present is not None
        await self.commit(Delete(present))

    def status(self, task: TaskID) -> TaskStatus:
        present = self.memory.task(task)
        return present.status if present is not None else TaskStatus()

    async def feed(self, ready: asyncio.Event) -> None:
        """Keep the in-memory state in sync with the store until cancelled."""
        feed = Feed(self.etcd.client(), self.memory, random.Random(2))
        async with asyncio.TaskGroup() as group:
            group.create_task(feed.run(), name="feed")
            await feed.ready()
            ready.set()

    @asynccontextmanager
    async def manager(self) -> AsyncIterator[tuple[ManagerAddress, Sessions]]:
        """Run a dispatcher on its own port."""
        node = NodeID(self.ids.new())
        current = CurrentIdentity(self.identity(node, Role.MANAGER))
        store, rng = self.etcd.client(), random.Random(3)
        sources = RandomSources(self.ids, rng.randbytes, rng)
        env = OutsideServices().environment(node, store, self.memory, CLOCK, sources)
        sealer, blueprint = Sealer(b"k" * 32), Blueprint(controllers=())
        parts = ManagerParts(Candidate(node, ""), self.memory, sealer, env, blueprint)
        sessions = parts.sessions
        server = rpc.server(current, ACCESS, CLOCK)
        add_DispatcherServicer_to_server(parts.dispatcher, server)
        port = rpc.bind(server, "127.0.0.1:0", current)
        address = f"127.0.0.1:{port}"
        await self.add_node(node, address)
        self.stores[address] = store
        await server.start()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(parts.lease.run(), name="presence")
                group.create_task(parts.statuses.run(), name="statuses")
                group.create_task(parts.draining.run(), name="draining")
                group.create_task(sessions.run(), name="sessions")
                await until(lambda: parts.lease.lease is not None)
                yield ManagerAddress(node_id=node, address=address), sessions
                group.cancel()
        finally:
            sessions.end_all()
            await server.stop(0)

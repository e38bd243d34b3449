"""A manager's REST API on a simulated store, with rollouts but no control loop or agents."""

import asyncio
import io
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, override

import msgspec
from aiohttp import ClientSession, UnixConnector
from msgspec.structs import replace

from manager.admission.deployer_write_checks import StoreLimits
from manager.agents import agent_http
from manager.agents.connector import AgentConnection
from manager.agents.git_jobs import RunGitJob
from manager.agents.node_queries import AskAgent
from manager.api.app import cluster_api
from manager.ca.authority import ClusterAuthority
from manager.ca.cluster_secrets import ClusterSecrets, seal_secrets
from manager.ca.tokens import new_tokens
from manager.cluster_objects.networks import ingress_network
from manager.cluster_objects.operations import RandomSources
from manager.daemon.controller_table import CONTROLLERS
from manager.daemon.wiring import Blueprint, ManagerParts
from manager.ingress.probes.service_probes import ProbeService
from manager.store import keys
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.kv import Put
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.clock import Clock, SystemClock, monotonic
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.random_values import SystemIds, random_bytes
from shoal.common.this_release import OWN_RELEASE
from shoal.model.changes import Change, Create, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import ClusterID, NetworkID, NodeID
from shoal.model.objects import (
    Cluster,
    EngineDescription,
    ManagerInfo,
    Node,
    NodeDescription,
    NodeReport,
    Object,
    StoredObject,
)
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.task import Platform, Resources
from shoal.model.states import NodeRole, NodeState
from shoal.model.traffic import REPORT_SECONDS, NodeTraffic
from tests.controllers import run_controller
from tests.doubles.environment import OutsideServices
from tests.doubles.probes import probe_by_image
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV
from tests.simulation.app_model.connections import serving_agent

ME = NodeID("m1" + "0" * 23)
MANAGER2 = NodeID("m2" + "0" * 23)
WORKER = NodeID("w1" + "0" * 23)
CLUSTER = ClusterID("c" * 25)
HOSTNAMES = {ME: "m1", MANAGER2: "m2", WORKER: "w1"}


class FakeAgents:
    """Agents behind plain unix sockets, by node."""

    def __init__(self) -> None:
        self.sockets: dict[NodeID, Path] = {}

    async def connect(self, node: NodeID) -> AgentConnection:
        if node not in self.sockets:
            raise Unavailable(f"node {node} does not answer")
        return AgentConnection(*await asyncio.open_unix_connection(self.sockets[node]))

    def list_no_volumes(self) -> None:
        """Let all agents answer only the checks of roles, which ask for volumes."""

        async def answer(node: NodeID, path: str, _headers: object) -> tuple[int, bytes]:
            if path == "/volumes":
                return 200, b'{"Volumes": []}'
            return 503, encode({"message": f"node {node} does not answer"})

        self.connect = serving_agent(answer)


class Outside(OutsideServices):
    """The parts of the environment that a test may replace while its manager runs."""

    def __init__(self) -> None:
        super().__init__()
        self.connector = FakeAgents()
        self.ask_agent: AskAgent = partial(agent_http.get, self.connector)
        self.probe_service: ProbeService = probe_by_image
        self.run_git_job: RunGitJob | None = None
        self.traffic: dict[NodeID, NodeTraffic] = {}  # reported while `Manager.traffic` runs

    @override
    def agents(self, _manager: NodeID) -> FakeAgents:
        return self.connector

    @override
    async def follow_traffic(self, _manager, node, _query, receive) -> None:
        while True:
            receive(replace(self.traffic.get(node, NodeTraffic()), at=monotonic()))
            await asyncio.sleep(REPORT_SECONDS)


class ObservedChecks(StoreLimits):
    """The product's checks. Each check of changes first awaits the `observers`."""

    def __init__(self, *parts: Any) -> None:
        super().__init__(*parts)
        self.observers: list[Callable[[Sequence[Change]], Awaitable[object]]] = []

    @override
    async def admit(self, changes: Sequence[Change]) -> Sequence[Change]:
        for observe in self.observers:
            await observe(changes)
        return await super().admit(changes)


class Manager(ManagerParts):
    """One manager with the product's wiring, and its store. Tests start what they need."""

    kv: SimulatedKV
    checks: ObservedChecks

    def __init__(self, timeout: float, clock: Clock | None = None) -> None:
        self.etcd = SimulatedEtcd(random.Random(1))
        self.outside = outside = Outside()
        self.agents = outside.connector
        self.leading: asyncio.Task[None] | None = None
        memory, sources = Memory(), RandomSources(SeededIds(7), random_bytes, random.Random(7))
        env = outside.environment(
            ME, self.etcd.client(), memory, clock or SystemClock(), sources
        )
        run_git_job = env.run_git_job
        env = replace(
            env,
            ask_agent=lambda *given, **named: outside.ask_agent(*given, **named),
            probe_service=lambda service: outside.probe_service(service),
            run_git_job=lambda job: (outside.run_git_job or run_git_job)(job),
        )
        blueprint = Blueprint(
            controllers=(), barrier=partial(ReadBarrier, timeout=timeout), checks=ObservedChecks
        )
        super().__init__(Candidate(ME, ""), memory, Sealer(b"k" * 32), env, blueprint)

    async def run_row(self, name: str) -> None:
        """Run a controller as the product builds it, without a fence, until cancelled."""
        (row,) = (row for row in CONTROLLERS if row.name == name)
        await run_controller(name, self.kv, self.memory, partial(row.build, self))

    async def run_rollouts(self) -> None:
        """Carry rollouts out as the leader does; `leading` is the task that runs this."""
        await self.run_row("rollouts")

    def forget_git_sources(self) -> None:
        """A controller without a fence would count as active even after it was cancelled."""
        self.git_sources = None

    async def name_leader(self, node: NodeID) -> None:
        """Let the store name another leader, in the same epoch."""
        stored = await self.kv.txn((), (_leader(node),))
        await self.memory.wait_for(stored.revision)

    def router(self) -> Router:
        return cluster_api(self.backend)

    async def write(self, *changes: Change) -> None:
        """Write changes as the leader does."""
        outcome = await Commit(self.kv, self.memory, SystemIds()).commit([Group(changes)])
        assert not outcome.conflicts
        await self.memory.wait_for(outcome.revision)

    async def create(self, *objects: StoredObject) -> None:
        await self.write(*(Create(obj) for obj in objects))


@asynccontextmanager
async def running_manager(
    *, timeout: float = 3.0, clock: Clock | None = None
) -> AsyncIterator[Manager]:
    """Run one manager of a new cluster with two managers and a worker."""
    made = Manager(timeout, clock)
    await _found(made)
    async with asyncio.TaskGroup() as group:
        feeding = group.create_task(made.feed.run())
        await made.feed.ready()
        made.leading = group.create_task(made.run_rollouts())
        yield made
        made.leading.cancel()
        feeding.cancel()


async def _found(made: Manager) -> None:
    now = made.clock.now()
    authority = ClusterAuthority.create(now)
    tokens = new_tokens(authority.root, random_bytes)
    secrets = ClusterSecrets(
        ca_key=authority.key_pem,
        etcd_ca_key=b"",
        worker_token=str(tokens.worker),
        manager_token=str(tokens.manager),
    )
    cluster = Cluster(
        id=CLUSTER,
        created_at=now,
        updated_at=now,
        root_ca=authority.roots_pem.decode(),
        sealed=seal_secrets(made.sealer, CLUSTER, secrets),
    )
    nodes = [node_of(ME, manager=True), node_of(MANAGER2, manager=True), node_of(WORKER)]
    ingress = ingress_network(NetworkID("i" * 25), cluster, now)
    objects: Sequence[Object] = [cluster, ingress, *nodes]
    await Commit(made.kv, Memory(), SystemIds()).commit(
        [Group(tuple(Create(obj) for obj in objects))]  # type: ignore[arg-type]
    )
    for node in nodes:
        await describe(made, node.id)
    await made.kv.txn((), (_leader(ME),))


def _leader(node: NodeID) -> Put:
    candidate = Candidate(node, "")
    return Put(keys.LEADER_KEY, msgspec.json.encode(candidate))


def node_of(node: NodeID, *, manager: bool = False) -> Node:
    role = NodeRole.MANAGER if manager else NodeRole.WORKER
    now = SystemClock().now()
    return Node(
        id=node,
        created_at=now,
        updated_at=now,
        spec=NodeSpec(role=role.value),
        role=role,
        state=NodeState.READY,
        manager=ManagerInfo(addr="10.0.0.1:2377", member="1") if manager else None,
    )


async def describe(
    made: Manager, node: NodeID, architecture: str = "x86_64", plugins=()
) -> None:
    """Write a node's description as its agent does."""
    report = NodeReport(
        description=NodeDescription(
            hostname=HOSTNAMES[node],
            platform=Platform(architecture=architecture, os="linux"),
            resources=Resources(nano_cpus=2_000_000_000, memory_bytes=4 << 30),
            engine=EngineDescription(engine_version="28.2.2", plugins=(OWN_RELEASE, *plugins)),
        ),
        addr="10.0.0.1",
    )
    await made.kv.txn((), (Put(keys.describe_key(node).encode(), encode(report)),))


class Client:
    """A client of the API on a unix socket."""

    def __init__(self, session: ClientSession) -> None:
        self.session = session

    async def ask(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Any]:
        """Send a request. Return the status and the decoded body."""
        sent = dict(headers or {})
        data = None
        if body is not None:
            encoded = body if isinstance(body, bytes) else msgspec.json.encode(body)
            data = io.BytesIO(encoded)
            sent["Content-Type"] = "application/json"
        async with self.session.request(
            method, f"http://docker{path}", data=data, headers=sent
        ) as answer:
            raw = await answer.read()
        return answer.status, msgspec.json.decode(raw) if raw.strip() else None

    async def get(self, path: str) -> Any:
        status, body = await self.ask("GET", path)
        assert status == 200, body
        return body


@asynccontextmanager
async def manager_api(
    directory: Path, *, timeout: float = 3.0
) -> AsyncIterator[tuple[Manager, Client]]:
    """Serve a manager's API on a unix socket. Yields the manager and a client."""
    async with AsyncExitStack() as stack:
        made = await stack.enter_async_context(running_manager(timeout=timeout))
        server = await stack.enter_async_context(
            EngineServer(made.router(), identify=forwarded_caller)
        )
        path = directory / "manager.sock"
        await server.serve_unix(path)
        session = ClientSession(connector=UnixConnector(str(path)))
        yield made, Client(await stack.enter_async_context(session))

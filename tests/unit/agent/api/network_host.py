"""A host that serves `/networks`: standalone, as a worker, or with a real manager API."""

import random
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import ClientSession, UnixConnector

from agent.api.cluster import ClusterGateway
from agent.api.networks.cluster_networks import ClusterNetworks
from agent.api.networks.handlers import NetworkHandlers
from agent.api.networks.local_networks import LocalNetworks
from agent.cluster.join_and_leave import JoinRequest
from agent.engine.container_index import Registry
from agent.engine.events import EventBus
from agent.engine.networks.local_networks import HostNetworks, predefined_network_id
from agent.network.host_routes import HostRoutes
from agent.network.local_networks import LocalNetwork
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.model.assignment import (
    AssignedNetwork,
    AssignedTask,
    Assignments,
    NetworkEndpoint,
    NetworkService,
    Subnet,
    TaskNetwork,
)
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.spec.cluster import RemoteManager
from tests.containers import make_container, make_record
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import Client, Manager, manager_api

BACK = NetworkID("back0" * 5)
TASK = TaskID("t" * 25)
WEB = ServiceID("w" * 25)
TOLD = Assignments(
    tasks={
        TASK: AssignedTask(
            id=TASK,
            service_id=WEB,
            service_name="web",
            name=f"web.1.{TASK}",
            networks=(
                TaskNetwork(
                    network_id=BACK, addresses=("10.0.1.3/24", "fd00::3/64"), mac="02:42::3"
                ),
            ),
        )
    },
    networks={
        BACK: AssignedNetwork(
            id=BACK,
            name="back",
            vni=4100,
            subnets=(Subnet(subnet="10.0.1.0/24", gateway="10.0.1.1"),),
            labels={"a": "b"},
        )
    },
    endpoints={
        f"{BACK}/{TASK}": NetworkEndpoint(
            network_id=BACK,
            task_id=TASK,
            node_id=NodeID("n1"),
            underlay="10.77.0.1",
            addresses=("10.0.1.3",),
            mac="02:42::3",
            names=(f"web.1.{TASK}",),
            service_id=WEB,
            serving=True,
        )
    },
    services={
        f"{BACK}/{WEB}": NetworkService(
            network_id=BACK, service_id=WEB, name="web", virtual_ips=("10.0.1.2",)
        )
    },
)


class Engine:
    """A host's networks and containers, without anything running."""

    def __init__(self) -> None:
        self.networks = {n: predefined_network_id("i", n) for n in ("bridge", "host", "none")}
        self.registry = Registry(random.Random(1))

    def run(self, directory: Path, identity: str, owner: str) -> None:
        name = f"web.1.{owner}"
        record = make_record(identity, name=name, status="running", owner=owner)
        self.registry.add(make_container(directory, record))


class SimulatedNetworking:
    """The host's network, without a kernel; `there` holds its routes."""

    def __init__(self) -> None:
        self.networks: tuple[LocalNetwork, ...] = ()
        self.there = HostRoutes(own=("172.17.0.0/16",), others=("172.30.0.0/16", "10.9.0.0/24"))

    async def set_local_networks(self, networks: Sequence[LocalNetwork]) -> None:
        self.networks = tuple(networks)

    async def probe(self, network: LocalNetwork) -> None:
        if not network.has_bridge and network.parent != "eth0":
            raise InvalidArgument(f"parent {network.parent!r}: this host has no such link")

    async def host_routes(self) -> HostRoutes:
        return self.there


class Membership:
    """A host in a cluster, or in none."""

    def __init__(self, *, node: str = "", is_manager: bool = False) -> None:
        self.node = node
        self.is_manager = is_manager
        self.assignments = Assignments()

    async def init(self, body: bytes) -> tuple[int, bytes]:
        raise AssertionError(body)

    async def join(self, request: JoinRequest) -> None:
        raise AssertionError(request)

    async def leave(self, *, force: bool) -> None:
        raise AssertionError(force)

    @property
    def agent(self) -> None:
        return None

    async def set_managers(self, managers: Sequence[RemoteManager], incarnation: int) -> None:
        raise AssertionError(managers)

    @property
    def config(self) -> HostConfig:
        return HostConfig(state="/nonexistent")

    @property
    def mesh_error(self) -> str:
        return ""

    def swarm_section(self) -> dict[str, Any]:
        state = "active" if self.node else "inactive"
        return {
            "NodeID": self.node,
            "Error": "",
            "LocalNodeState": state,
            "ControlAvailable": self.is_manager,
        }

    def last_assignments(self) -> Assignments:
        return self.assignments

    def routes(self) -> Sequence[str]:
        return ()


class Host:
    """One agent's API and what is behind it."""

    def __init__(
        self,
        client: Client,
        engine: Engine,
        membership: Membership,
        networks: HostNetworks,
        gateway: ClusterGateway,
    ) -> None:
        self.client = client
        self.engine = engine
        self.networks = networks
        self.gateway = gateway
        self.membership = membership

    async def get(self, path: str, status: int = 200) -> Any:
        got, body = await self.client.ask("GET", path)
        assert got == status, body
        return body

    async def names(self, query: str = "") -> list[str]:
        return [network["Name"] for network in await self.get(f"/networks{query}")]

    async def refused(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        status, answer = await self.client.ask(method, path, body)
        return status, answer["message"]


@asynccontextmanager
async def host(tmp_path: Path, membership: Membership) -> AsyncIterator[Host]:
    """The agent's API; the manager's socket, if there is one, is in the same directory."""
    engine = Engine()
    router = Router()
    gateway = ClusterGateway(tmp_path / "manager.sock", membership, membership)
    networking, clock = SimulatedNetworking(), SystemClock()
    networks = HostNetworks(
        tmp_path / "networks", "i", networking, engine.registry, EventBus(clock), clock
    )
    local = LocalNetworks(networks, engine.registry, "172.30.0.0/16", "172.30.0.1", clock)
    router.bind_all(NetworkHandlers(local, ClusterNetworks(gateway, engine.registry)))
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(EngineServer(router))
        path = tmp_path / "agent.sock"
        await server.serve_unix(path)
        session = ClientSession(connector=UnixConnector(str(path)))
        client = Client(await stack.enter_async_context(session))
        yield Host(client, engine, membership, networks, gateway)


@asynccontextmanager
async def host_in_cluster(tmp_path: Path) -> AsyncIterator[tuple[Manager, Host]]:
    """A host that is a manager, and the cluster that it manages."""
    async with (
        manager_api(tmp_path, timeout=0.2) as (manager, _),
        control_loop(manager),
        host(tmp_path, Membership(node="n1", is_manager=True)) as made,
    ):
        yield manager, made


def filters(**given: list[str]) -> str:
    return "?filters=" + msgspec.json.encode(given).decode()


async def create(found: Host, name: str, **more: Any) -> str:
    body = {"Name": name, "Driver": "overlay", **more}
    status, answer = await found.client.ask("POST", "/v1.50/networks/create", body)
    assert status == 201, answer
    identity: str = answer["Id"]
    return identity

"""A manager with the product's wiring and controllers, in a simulated environment.

It has no gRPC or TLS. `kill` first disconnects the store, so that no clean-up takes
effect, as with SIGKILL.
"""

import asyncio
import random
import zlib
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address

from msgspec.structs import replace

from manager.api.app import cluster_api
from manager.cluster_objects.operations import RandomSources
from manager.daemon.wiring import ManagerParts
from manager.dispatcher.assignment_sender import Write
from manager.dispatcher.service import Requests
from manager.orchestration.control_loop.loop import Row
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.client import Streams
from shoal.common.engine_http.server import EngineServer
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.doubles.environment import OutsideServices
from tests.doubles.seeded_ids import SeededIds
from tests.simulation.app_model.connections import connect
from tests.simulation.components import Components
from tests.simulation.network import Network
from tests.simulation.store import ManagersKV
from tests.simulation.virtual_time import VirtualClock


class Manager(ManagerParts):
    """A manager from its start until it is killed, in the TaskGroup of the simulation."""

    kv: ManagersKV

    def __init__(
        self,
        node: NodeID,
        kv: ManagersKV,
        network: Network,
        outside: OutsideServices,
        table: Sequence[Row],
        rng: random.Random,
        group: asyncio.TaskGroup,
        components: Components,
    ) -> None:
        kv.retransmit = network.retransmit
        memory = Memory()
        sources = RandomSources(SeededIds(rng.getrandbits(64)), rng.randbytes, rng)
        environment = outside.environment(node, kv, memory, VirtualClock(), sources)
        blueprint = replace(components, deciders=table)
        super().__init__(
            Candidate(node, node), memory, Sealer(b"k" * 32), environment, blueprint
        )
        self._network = network
        self._api: asyncio.Future[Callable[[], asyncio.Protocol]] | None = None
        self._clients: list[asyncio.StreamWriter] = []
        self._own_group: asyncio.TaskGroup | None = None
        self._is_killed = False
        self._running = group.create_task(self._run(), name=f"manager {node}")

    def kill(self) -> None:
        """Kill the manager at once."""
        self.kv.reachable = False
        self._network.close(self.node)
        self._running.cancel()
        self._is_killed = True
        for client in self._clients:
            client.close()

    async def connect(self) -> Streams:
        """Open a connection to the manager's HTTP API, which starts at its first use."""
        if self._is_killed or self._own_group is None:
            raise Unavailable(f"the manager on {self.node} does not answer")
        if self._api is None:
            self._api = asyncio.get_running_loop().create_future()
            self._own_group.create_task(self._serve_api(self._api))
        reader, writer = connect(await asyncio.shield(self._api))
        self._clients = [*(c for c in self._clients if not c.is_closing()), writer]
        return reader, writer

    async def _serve_api(self, api: asyncio.Future[Callable[[], asyncio.Protocol]]) -> None:
        async with EngineServer(cluster_api(self.backend), identify=forwarded_caller) as server:
            api.set_result(await server.protocol_factory())
            await asyncio.Event().wait()

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            await self.load(group)
            self.start(group)
            self._network.listen(self.node, self._serve_agent)
            self._own_group = group

    async def _serve_agent(self, node: NodeID, requests: Requests, write: Write) -> None:
        """Hosts have names for addresses, but a reboot is recognized by its IP address."""
        source = IPv4Address(0x0A000000 | zlib.crc32(node.encode()) & 0xFFFFFF)
        await self.dispatcher.serve_agent(node, requests, write, str(source))

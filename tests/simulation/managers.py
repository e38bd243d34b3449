"""A manager with the product's wiring and controllers, in a simulated environment.

It has no gRPC, TLS or REST. `kill` first disconnects the store, so that no clean-up takes
effect, as with SIGKILL.
"""

import asyncio
import random
import zlib
from collections.abc import Sequence
from ipaddress import IPv4Address

from msgspec.structs import replace

from manager.daemon.wiring import ManagerParts
from manager.dispatcher.assignment_sender import Write
from manager.dispatcher.service import Requests
from manager.operations.operations import RandomSources
from manager.orchestration.control_loop.loop import Row
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.model.ids import NodeID
from tests.doubles.environment import OutsideServices
from tests.doubles.seeded_ids import SeededIds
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
        self._running = group.create_task(self._run(), name=f"manager {node}")

    def kill(self) -> None:
        """Kill the manager at once."""
        self.kv.reachable = False
        self._network.close(self.node)
        self._running.cancel()

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            await self.load(group)
            self.start(group)
            self._network.listen(self.node, self._serve_agent)

    async def _serve_agent(self, node: NodeID, requests: Requests, write: Write) -> None:
        """Hosts have names for addresses, but a reboot is recognized by its IP address."""
        source = IPv4Address(0x0A000000 | zlib.crc32(node.encode()) & 0xFFFFFF)
        await self.dispatcher.serve_agent(node, requests, write, str(source))

"""A manager with the product's wiring and controllers, in a simulated environment.

It has no gRPC, TLS or REST. `kill` first disconnects the store, so that no clean-up takes
effect, as with SIGKILL.
"""

import asyncio
import random
import zlib
from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address

from msgspec.structs import replace

from manager.agents.git_jobs import run_git_job
from manager.control.operations import RandomSources
from manager.dispatcher.assignment_sender import Write
from manager.dispatcher.service import Requests
from manager.membership.port_probe import is_host_up, is_listening
from manager.orchestration.control_loop.loop import Row
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from manager.wiring import Environment, ManagerParts
from shoal.common.random_values import SeededIds
from shoal.model.ids import NodeID
from tests.doubles.probes import probe_by_image
from tests.simulation.components import Components
from tests.simulation.network import Network
from tests.simulation.outside import ClosedPort80, OutsideServices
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
        memory, send_syn = Memory(), partial(network.send_syn, node)
        environment = Environment(
            kv=kv,
            clock=VirtualClock(),
            random=RandomSources(SeededIds(rng.getrandbits(64)), rng.randbytes, rng),
            agents=outside.agents(node),
            agent_port=0,
            is_listening=partial(is_listening, connect=send_syn),
            is_host_up=partial(is_host_up, connect=send_syn),
            is_host_up_at=partial(is_host_up, connect=send_syn),
            save_backup=partial(outside.save_backup, node),
            open_volume_backups=outside.open_volume_backups,
            deliver_alert=outside.deliver_alert,
            alert_copy=partial(outside.alert_copy, node),
            challenge_check=ClosedPort80(memory),
            ask_ingress=outside.ask_ingress,
            dns=outside.dns,
            probe_service=probe_by_image,
            free_disk=lambda: 1 << 40,
            follow_traffic=partial(outside.follow_traffic, node),
            run_git_job=partial(run_git_job, outside.agents(node), memory, node),
        )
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

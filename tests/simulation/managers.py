"""A manager with all its real parts except gRPC, TLS and REST.

The parts are connected as in `manager.active_manager`. `kill` first disconnects the store, so
that no clean-up takes effect, as with SIGKILL.
"""

import asyncio
import random
from collections.abc import Sequence
from functools import partial

from manager.control.attachments import Attachments
from manager.control.operations import Operations, RandomSources
from manager.control.store_writer import StoreWriter
from manager.dispatcher.assignments import DecryptedSecrets
from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.networks import NetworkAssignments
from manager.dispatcher.session_balancing import SessionBalancer
from manager.dispatcher.status import StatusWriter
from manager.leader import LeaderDuties, Leadership
from manager.membership.demotion import Demotions
from manager.membership.etcd_member import EtcdMembership
from manager.membership.leader_failover import LeaderFailover
from manager.membership.members_service import ManagerList
from manager.membership.port_probe import is_host_up, is_listening
from manager.membership.restart_grace import RestartGrace
from manager.orchestration.control_loop.loop import ControlLoop, Row
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from manager.store.sole_writer import SoleWriter
from shoal.common.aio.background_loops import LoopSupervisor
from shoal.common.random_values import SeededIds
from shoal.model.ids import NodeID
from tests.simulation.components import REAL, Components
from tests.simulation.network import Network
from tests.simulation.store import ManagersKV
from tests.simulation.virtual_time import VirtualClock


class Manager:
    """A manager from its start until it is killed, in the TaskGroup of the simulation."""

    def __init__(
        self,
        node: NodeID,
        kv: ManagersKV,
        network: Network,
        table: Sequence[Row],
        rng: random.Random,
        group: asyncio.TaskGroup,
        components: Components = REAL,
    ) -> None:
        self.node = node
        self.kv = kv
        kv.retransmit = network.retransmit
        self._network = network
        clock = VirtualClock()
        ids = SeededIds(rng.getrandbits(64))
        me = Candidate(node, node)
        self._supervisor = LoopSupervisor(clock, rng)
        self.memory = Memory()
        barrier = ReadBarrier(kv, self.memory.wait_for, SoleWriter(self.memory, node))
        self._feed = Feed(kv, self.memory, rng)
        commit = Commit(kv, self.memory, ids)
        manager_list = ManagerList(
            EtcdMembership(kv, clock), self.memory, commit, barrier, clock
        )
        leader_failover = LeaderFailover(
            self.memory, clock, node, self._is_listening, lambda: self._manager_lease.seconds
        )
        leading = LeaderDuties(
            kv,
            self.memory,
            ids,
            lambda commit: ControlLoop(table, self.memory, commit, clock, ids),
            leader_failover,
            {
                "demotions": Demotions(self.memory, manager_list).run,
                "sparing": RestartGrace(self.memory, clock, self._has_power).run,
                **components.duties,
            },
            self._supervisor,
        )
        self.leadership = Leadership(kv, me, leading.run, self._is_listening, rng)
        self._manager_lease = ManagerLease(kv, rng)
        self.sessions = sessions = components.sessions(
            kv, self.memory, barrier, self._manager_lease, node, clock, ids
        )
        self._statuses = StatusWriter(kv, self.memory)
        parts = NetworkAssignments()
        self.draining = components.draining(
            kv, self.memory, sessions, self._manager_lease, parts, node
        )
        self.dispatcher = components.dispatcher(
            self.memory,
            sessions,
            self._statuses,
            no_secrets,
            self.draining,
            parts,
            Attachments(StoreWriter(kv, self.memory, barrier, ids), self.memory, clock),
        )
        self._balancer = SessionBalancer(self.memory, sessions, node, self._is_listening)
        self.operations = Operations(
            node,
            kv,
            self.memory,
            barrier,
            Sealer(b"k" * 32),
            clock,
            RandomSources(ids, rng.randbytes, rng),
        )
        self._running = group.create_task(self._run(), name=f"manager {node}")

    def kill(self) -> None:
        """Kill the manager at once."""
        self.kv.reachable = False
        self._network.close(self.node)
        self._running.cancel()

    async def _run(self) -> None:
        keep = self._supervisor.keep_running
        async with asyncio.TaskGroup() as group:
            group.create_task(keep("feed", self._feed.run), name="feed")
            await self._feed.ready()
            group.create_task(keep("presence", self._manager_lease.run), name="presence")
            group.create_task(keep("sessions", self.sessions.run), name="sessions")
            group.create_task(keep("draining", self.draining.run), name="draining")
            group.create_task(keep("statuses", self._statuses.run), name="statuses")
            group.create_task(keep("spreading", self._balancer.run), name="spreading")
            group.create_task(keep("leadership", self.leadership.run), name="leadership")
            self._network.listen(self.node, self.dispatcher.serve_agent)

    async def _has_power(self, address: str) -> bool:
        return await is_host_up(address, partial(self._network.send_syn, self.node))

    async def _is_listening(self, address: str) -> bool:
        return await is_listening(address, partial(self._network.send_syn, self.node))


def no_secrets() -> DecryptedSecrets:
    """Return no secrets or credentials."""
    return DecryptedSecrets({}, lambda secret: secret.sealed)

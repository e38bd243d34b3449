"""Faults of the store, the network, processes and hosts; each lasts for a while."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Protocol

from manager.store.keys import LEADER_KEY
from shoal.model.ids import NodeID
from tests.doubles.simulated_store import Faults
from tests.simulation.hosts import Host
from tests.simulation.managers import Manager
from tests.simulation.network import LinkFaults, Network
from tests.simulation.store import WitnessedEtcd
from tests.simulation.truth import Truth


class Target(Protocol):
    """The parts of a simulated cluster that faults are injected into."""

    truth: Truth
    etcd: WitnessedEtcd
    network: Network
    hosts: dict[NodeID, Host]
    managers: dict[NodeID, Manager]
    manager_nodes: tuple[NodeID, ...]

    def start_manager(self, node: NodeID) -> None: ...

    def kill_manager(self, node: NodeID) -> None: ...

    def lose_power(self, node: NodeID) -> None: ...

    def power_on(self, node: NodeID) -> None: ...


STORE = (
    "store weather",
    "compaction",
    "lease",
    "slow watch",
    "no quorum",
    "manager cut off from the store",
)
NETWORK = ("weather", "partition", "agent cut off", "short outage", "packet loss")
PROCESSES = ("manager", "leader", "agent", "host")
SHUTDOWNS = ("reboot", "cancelled shutdown")
"""Not in `PROFILES`, whose seeds other tests rely on; `test_reboots.py` runs them."""
RESTARTS = ("announced restart", "agent away")
"""Like `SHUTDOWNS`; `test_restarts.py` runs them."""
PROFILES: tuple[tuple[str, ...], ...] = (
    (),
    STORE,
    NETWORK,
    PROCESSES,
    (*STORE, *NETWORK, *PROCESSES),
    (*STORE, *NETWORK, *PROCESSES),
)


async def unplug(target: Target, host: NodeID, seconds: float) -> None:
    """Disconnect a host from all others. Its manager loses the store, unless it is alone."""
    others = [other for other in target.hosts if other != host]
    manager = target.managers.get(host) if len(target.manager_nodes) > 1 else None
    target.truth.say(f"fault: {host} is unplugged")
    for other in others:
        target.network.cut(host, other)
    if manager is not None:
        manager.kv.reachable = False
    await asyncio.sleep(seconds)
    for other in others:
        target.network.heal(host, other)
    if manager is not None and target.managers.get(host) is manager:
        manager.kv.reachable = True
    target.truth.say(f"fault: {host} is plugged in")


async def shut_down(target: Target, node: NodeID) -> None:
    """Shut a host down in an orderly way. If cancelled, only its agent has ended."""
    host = target.hosts[node]
    target.truth.say(f"{node} shuts down")
    try:
        await host.wait_for_moves()
    finally:
        host.kill()
    target.lose_power(node)
    target.truth.say(f"{node} is off")


async def stop_daemons(target: Target, node: NodeID) -> None:
    """Stop a host's manager and then its agent, each after its announcement."""
    target.truth.say(f"the daemons of {node} stop")
    if (own := target.managers.get(node)) is not None:
        await own.restarts.before_stop(node)
        target.kill_manager(node)
    reached = (m for name, m in target.managers.items() if target.network.linked(node, name))
    if target.hosts[node].agent is not None and (manager := next(reached, None)) is not None:
        await manager.restarts.before_stop(node)
    target.hosts[node].kill()


def start_daemons(target: Target, node: NodeID) -> None:
    if target.hosts[node].powered:
        target.start_manager(node)
        target.hosts[node].begin()
        target.truth.say(f"the daemons of {node} start")


class FaultInjector:
    """Injects one fault after another, of the kinds in the run's profile."""

    def __init__(self, target: Target, rng: random.Random, profile: Sequence[str]) -> None:
        self._target = target
        self._rng = rng
        self._profile = profile
        self._acts: dict[str, Callable[[], Awaitable[None]]] = {
            "store weather": self._store_faults,
            "compaction": self._compaction,
            "lease": self._lease,
            "slow watch": self._slow_watch,
            "no quorum": self._no_quorum,
            "manager cut off from the store": self._store_cut,
            "weather": self._network_faults,
            "partition": self._partition,
            "agent cut off": self._agent_cut,
            "short outage": self._short_outage,
            "packet loss": self._packet_loss,
            "manager": self._manager,
            "leader": self._leader,
            "agent": self._agent,
            "host": self._host,
            "reboot": self._reboot,
            "cancelled shutdown": self._cancelled_shutdown,
            "announced restart": self._announced_restart,
            "agent away": self._agent_away,
        }

    async def run(self) -> None:
        """Inject faults until cancelled; `World` then ends the remaining ones."""
        if not self._profile:
            return
        while True:
            await asyncio.sleep(self._rng.uniform(0.1, 2.5))
            kind = self._rng.choice(self._profile)
            await self._acts[kind]()

    def _say(self, what: str) -> None:
        self._target.truth.say(f"fault: {what}")

    async def _sleep_up_to(self, longest: float) -> None:
        await asyncio.sleep(self._rng.uniform(0.05, longest))

    # -- the store

    async def _store_faults(self) -> None:
        rng = self._rng
        etcd = self._target.etcd
        etcd.faults = Faults(
            request=(0.0, rng.choice((0.002, 0.1))),
            answer=(0.0, rng.choice((0.002, 0.1))),
            lag=(0.0, rng.choice((0.0, 0.1, 1.0))),
            lease_lag=(0.0, 0.5),
            unavailable=rng.choice((0.0, 0.1)),
            lost_request=rng.choice((0.0, 0.1)),
            lost_answer=rng.choice((0.0, 0.2)),
            late_request=rng.choice((0.0, 0.1)),
            broken_watch=rng.choice((0.0, 0.2)),
            stale=rng.choice((0, 10)),
        )
        self._say(f"store: {etcd.faults}")
        await self._sleep_up_to(6.0)
        etcd.faults = Faults()
        self._say("store: fair")

    async def _compaction(self) -> None:
        state = self._target.etcd.state
        to = max(state.compacted + 1, state.revision - self._rng.randint(0, 20))
        if to <= state.revision:
            self._say(f"store compacted to {to}")
            self._target.etcd.compact(to)

    async def _lease(self) -> None:
        """Expire a lease early, while its holder still relies on it (clock skew)."""
        leases = self._target.etcd.leases()
        leader = self._target.etcd.lease_of(LEADER_KEY)
        if leases:
            lease = self._rng.choice(leases)
            if leader and self._rng.random() < 0.5:
                lease = leader
            self._say(f"lease {lease & 0xFFFF} ends early")
            self._target.etcd.expire(lease)

    async def _slow_watch(self) -> None:
        """Delay one manager's watch; if it is the leader, it is then replaced.

        A host that knows newer assignments can only reach this manager.
        """
        managers, truth, etcd = self._target.managers, self._target.truth, self._target.etcd
        if not managers:
            return
        manager = managers.get(NodeID(truth.leader))
        if manager is None or self._rng.random() < 0.5:
            manager = self._rng.choice(tuple(managers.values()))
        self._say(f"{manager.node} sees late")
        manager.kv.lag = (0.5, 3.0)
        await asyncio.sleep(self._rng.uniform(0.3, 1.5))
        host = self._best_informed(but=manager)
        cut = [m for m in self._target.manager_nodes if m not in (host, manager.node)]
        for other in cut:
            self._target.network.cut(host, other)
        self._target.network.break_off(host)
        self._say(f"{host} reaches no manager but {manager.node}")
        await self._sleep_up_to(2.0)
        lease = etcd.lease_of(LEADER_KEY)
        if lease and manager.node == truth.leader:
            self._say("the leader's lease ends early")
            etcd.expire(lease)
        await self._sleep_up_to(4.0)
        for other in cut:
            self._target.network.heal(host, other)
        manager.kv.lag = (0.0, 0.0)
        self._say(f"{manager.node} sees in time")

    def _best_informed(self, but: Manager) -> NodeID:
        """Return the host with the newest assignments, excluding this manager's."""
        agents = {
            name: host.agent.worker.stamp
            for name, host in self._target.hosts.items()
            if host.agent is not None and but.sessions.of(name) is None
        }
        return max(agents, key=lambda name: agents[name], default=but.node)

    async def _no_quorum(self) -> None:
        self._say("no quorum")
        self._target.etcd.quorum = False
        await self._sleep_up_to(4.0)
        self._target.etcd.quorum = True
        self._say("quorum")

    async def _store_cut(self) -> None:
        managers = self._target.managers
        if not managers:
            return
        node = self._rng.choice(tuple(managers))
        manager = managers[node]
        self._say(f"{node} cannot reach the store")
        manager.kv.reachable = False
        await self._sleep_up_to(5.0)
        if managers.get(node) is manager:
            manager.kv.reachable = True
            self._say(f"{node} reaches the store")

    # -- the network

    async def _network_faults(self) -> None:
        rng = self._rng
        faults = LinkFaults(
            delay=(0.001, rng.choice((0.01, 0.3, 1.5))),
            twice=rng.choice((0.0, 0.2)),
            breaks=rng.choice((0.0, 0.02, 0.1)),
            late=rng.choice((0.0, 0.0, 0.1)),
        )
        self._say(f"network: {faults}")
        self._target.network.set_faults(faults)
        await self._sleep_up_to(6.0)
        self._target.network.set_faults(LinkFaults())
        self._say("network: fair")

    async def _partition(self) -> None:
        """Disconnect some hosts from the rest. The store is not affected."""
        hosts = tuple(self._target.hosts)
        side = [host for host in hosts if self._rng.random() < 0.4]
        pairs = [(a, b) for a in side for b in hosts if b not in side]
        self._say(f"{', '.join(side) or 'nobody'} cut off from the rest")
        for host, other in pairs:
            self._target.network.cut(host, other)
        await self._sleep_up_to(8.0)
        for host, other in pairs:
            self._target.network.heal(host, other)
        self._say("links healed")

    async def _short_outage(self) -> None:
        """Unplug a host for about as long as the node-down timeout."""
        host = self._rng.choice(tuple(self._target.hosts))
        await unplug(self._target, host, self._rng.uniform(4.0, 9.0))

    async def _packet_loss(self) -> None:
        loss = self._rng.choice((0.01, 0.03, 0.1, 0.3))
        self._say(f"network: {loss:.0%} packet loss")
        self._target.network.set_faults(LinkFaults(loss=loss))
        await self._sleep_up_to(10.0)
        self._target.network.set_faults(LinkFaults())
        self._say("network: fair")

    async def _agent_cut(self) -> None:
        host = self._rng.choice(tuple(self._target.hosts))
        manager = self._rng.choice(self._target.manager_nodes)
        self._say(f"no link between {host} and {manager}")
        self._target.network.cut(host, manager)
        await self._sleep_up_to(6.0)
        self._target.network.heal(host, manager)
        self._say(f"link between {host} and {manager}")

    # -- processes and hosts

    async def _manager(self) -> None:
        await self._kill_manager(self._rng.choice(self._target.manager_nodes))

    async def _leader(self) -> None:
        if self._target.truth.leader:
            await self._kill_manager(NodeID(self._target.truth.leader))

    async def _kill_manager(self, node: NodeID) -> None:
        self._say(f"manager {node} killed")
        self._target.kill_manager(node)
        await self._sleep_up_to(5.0)
        self._target.start_manager(node)
        self._say(f"manager {node} started")

    async def _agent(self) -> None:
        host = self._target.hosts[self._rng.choice(tuple(self._target.hosts))]
        self._say(f"agent {host.node} killed")
        host.kill()
        await self._sleep_up_to(5.0)
        if host.powered:
            host.begin()
            self._say(f"agent {host.node} started")

    async def _agent_away(self) -> None:
        """Kill an agent for so long that its node may be down, while its host answers."""
        node = self._rng.choice(tuple(self._target.hosts))
        self._say(f"agent {node} is away")
        self._target.hosts[node].kill()
        await asyncio.sleep(self._rng.uniform(12.0, 25.0))
        start_daemons(self._target, node)

    async def _announced_restart(self) -> None:
        node = self._rng.choice(tuple(self._target.hosts))
        await stop_daemons(self._target, node)
        await self._sleep_up_to(25.0)
        start_daemons(self._target, node)

    async def _host(self) -> None:
        node = self._rng.choice(tuple(self._target.hosts))
        self._say(f"host {node} lost its power")
        self._target.lose_power(node)
        await self._sleep_up_to(10.0)
        self._target.power_on(node)
        self._say(f"host {node} is back")

    async def _reboot(self) -> None:
        node = self._rng.choice(tuple(self._target.hosts))
        await shut_down(self._target, node)
        await self._sleep_up_to(10.0)
        self._target.power_on(node)
        self._say(f"host {node} is back")

    async def _cancelled_shutdown(self) -> None:
        host = self._target.hosts[self._rng.choice(tuple(self._target.hosts))]
        self._say(f"{host.node} begins to shut down")
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._rng.uniform(0.05, 2.0)):
                    await host.wait_for_moves()
        finally:
            host.kill()
        if host.powered:
            host.begin()
            self._say(f"{host.node} stays up")

"""Diagnoses a lost quorum on a manager that is starting and cannot read the store yet."""

import asyncio
from collections.abc import Sequence

from manager.agents.connections import AgentConnections
from manager.monitoring.host_usages import HostUsages
from manager.monitoring.other_managers import ask_other_managers
from manager.monitoring.problems.cluster import quorum_problems
from manager.monitoring.problems.facts import Facts
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.api.problems import Problem
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID


async def startup_problems(
    config: HostConfig, identity: CurrentIdentity, store: KV, clock: Clock, last_known: Memory
) -> Sequence[Problem]:
    """Return the lost-quorum problem, naming unresponsive managers; none with a quorum."""
    try:
        await ReadBarrier(store, lambda _: asyncio.sleep(0)).wait()
    except Unavailable:
        agents = AgentConnections(last_known, identity, config)
        others = await ask_other_managers(last_known, agents, NodeID(identity.get().node_id))
        if others.have_quorum:  # their leader reports this manager
            return ()
        hosts = HostUsages(last_known, agents)
        await hosts.ask()
        silent = frozenset(hosts.silent)
        facts = Facts(now=clock.now(), quorum=False, other_managers=others, silent=silent)
        return list(quorum_problems(last_known, facts))
    return ()

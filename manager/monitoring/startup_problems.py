"""Diagnoses a lost quorum on a manager that is starting and cannot read the store yet."""

import asyncio
from collections.abc import Sequence

from manager.agents.connections import AgentConnections
from manager.monitoring.host_usages import HostUsages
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


async def startup_problems(
    config: HostConfig, identity: CurrentIdentity, store: KV, clock: Clock, last_known: Memory
) -> Sequence[Problem]:
    """Return the lost-quorum problem, naming unresponsive managers; none with a quorum."""
    try:
        await ReadBarrier(store, lambda _: asyncio.sleep(0)).wait()
    except Unavailable:
        hosts = HostUsages(last_known, AgentConnections(last_known, identity, config))
        await hosts.ask()
        facts = Facts(now=clock.now(), quorum=False, silent=frozenset(hosts.silent))
        return list(quorum_problems(last_known, facts))
    return ()

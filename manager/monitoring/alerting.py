"""Runs this manager's part in alerting while there is a channel, and loads it only then."""

import asyncio
from collections.abc import Sequence
from functools import partial

from manager.agents.connections import AgentConnections
from manager.agents.connector import AgentConnector
from manager.control.operations import Operations
from manager.membership.secret_files import ManagerFiles
from manager.store.encryption import Sealer
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.model.alerts import AlertChannel
from shoal.model.errors import Unavailable

_USUAL_START_SECONDS = 5.0
_MODULES = (
    "manager.monitoring.alerts.delivery",
    "manager.monitoring.alerts.notifier",
    "manager.monitoring.problem_watch",
)


async def alert_when_wanted(
    operations: Operations, agents: AgentConnector, clock: Clock, store: KV, files: ManagerFiles
) -> None:
    """Run until cancelled."""
    memory = operations.memory
    with memory.woken_by(AlertChannel) as changed:
        while True:
            changed.clear()
            if memory.all_keyed(AlertChannel):
                await _alert(operations, agents, clock, store, files)
            files.save_alert_copy(b"")
            await changed.wait()


async def _alert(
    operations: Operations, agents: AgentConnector, clock: Clock, store: KV, files: ManagerFiles
) -> None:
    await import_in_thread(*_MODULES)
    from manager.monitoring.alerts.delivery import deliver
    from manager.monitoring.alerts.local_copy import LocalCopy
    from manager.monitoring.alerts.notifier import Notifier
    from manager.monitoring.problem_watch import ProblemWatch

    watch = ProblemWatch(operations, agents, clock)
    copy = LocalCopy(files.alert_copy(), files.save_alert_copy)
    await Notifier(
        operations, store, watch.current, partial(deliver, operations.sealer), clock, copy
    ).run()


async def alert_while_starting(
    config: HostConfig, identity: Identity, store: KV, clock: Clock
) -> None:
    """Run until cancelled, which the caller does once it has read the store."""
    await asyncio.sleep(_USUAL_START_SECONDS)
    files = ManagerFiles(config)
    if not (content := files.alert_copy()):
        await asyncio.Event().wait()
    await import_in_thread(*_MODULES)
    from manager.monitoring.alerts.delivery import deliver
    from manager.monitoring.alerts.local_copy import LocalCopy
    from manager.monitoring.alerts.notifier import tell_without_store
    from manager.monitoring.host_usages import HostUsages
    from manager.monitoring.problems.cluster import quorum_problems
    from manager.monitoring.problems.facts import Facts
    from shoal.model.api.problems import Problem

    async def problems(memory: Memory) -> Sequence[Problem]:
        try:
            await ReadBarrier(store, lambda _: asyncio.sleep(0)).wait()
        except Unavailable:
            agents = AgentConnections(memory, CurrentIdentity(identity), config)
            hosts = HostUsages(memory, agents)
            await hosts.ask()
            facts = Facts(now=clock.now(), quorum=False, silent=frozenset(hosts.silent))
            return list(quorum_problems(memory, facts))
        return ()

    copy, sealer = LocalCopy(content, files.save_alert_copy), Sealer(files.data_key())
    await tell_without_store(copy, identity.node_id, problems, partial(deliver, sealer), clock)

"""Runs this manager's part in alerting while there is a channel, and loads it only then."""

import asyncio
from functools import partial
from importlib import import_module

from manager.api.backend import Backend
from manager.store.kv import KV
from shoal.model.alerts import AlertChannel


async def alert_when_wanted(backend: Backend, store: KV) -> None:
    """Run until cancelled."""
    memory = backend.operations.memory
    with memory.woken_by(AlertChannel) as changed:
        while True:
            changed.clear()
            if memory.all_keyed(AlertChannel):
                await _alert(backend, store)
            await changed.wait()


async def _alert(backend: Backend, store: KV) -> None:
    for module in ("alerts.delivery", "alerts.notifier", "api.live.watch"):
        await asyncio.to_thread(import_module, f"manager.{module}")  # too slow for the loop
    from manager.alerts.delivery import deliver
    from manager.alerts.notifier import Notifier
    from manager.api.live.watch import ProblemWatch

    operations, clock = backend.operations, backend.clock
    watch = ProblemWatch(operations, backend.agents, clock)
    await Notifier(
        operations, store, watch.current, partial(deliver, operations.sealer), clock
    ).run()

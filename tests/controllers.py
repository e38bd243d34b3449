"""Runs one controller of a test with the settings of its row in the product's table."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from manager.daemon.controller_table import CONTROLLERS, STARTUP_ALERTS
from manager.orchestration.controller_runner import Context, ControllerRunner, Reconcile, Scope
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.random_values import SystemIds


async def run_controller(
    name: str, kv: KV, memory: Memory, build: Callable[[Context], Reconcile], epoch: int = 0
) -> None:
    """Run until cancelled: as the leader of `epoch`, or without one unfenced."""
    (row,) = (row for row in (*CONTROLLERS, STARTUP_ALERTS) if row.name == name)
    scope = Scope.LEADER if epoch else Scope.MANAGER
    runner = ControllerRunner[Any](None, kv, memory, SystemIds(), random.Random(1))
    async with asyncio.TaskGroup() as group:
        group.create_task(runner.run([replace(row, scope=scope, build=lambda _, c: build(c))]))
        if epoch:
            await runner.lead(epoch, 0.0)

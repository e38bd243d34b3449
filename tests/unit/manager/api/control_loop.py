"""The leader's control loop for the API's tests, and agents that only report task states."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from manager.orchestration.control_loop.loop import ControlLoop
from manager.orchestration.control_loop.table import TABLE
from manager.store import keys
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.kv import Put
from shoal.common.random_values import SystemIds
from shoal.model.objects import Task, TaskStatus
from shoal.model.states import TaskState
from tests.doubles.seeded_ids import SeededIds
from tests.unit.manager.api.manager_api import Manager

SECONDS = 5.0
ROWS = tuple(row for row in TABLE if row.name != "node health")
"""Without node health: the nodes here have no agents, but count as ready."""


@asynccontextmanager
async def control_loop(manager: Manager, seed: int = 9) -> AsyncIterator[asyncio.Task[None]]:
    """Run the leader's control loop. A later leader needs another `seed` for its IDs."""
    commit = Commit(manager.kv, manager.memory, SystemIds(), epoch=(b"never deposed", 0))
    loop = ControlLoop(ROWS, manager.memory, commit, manager.clock, SeededIds(seed))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(loop.run())
        yield running
        running.cancel()


async def until(manager: Manager, holds: Callable[[], bool]) -> None:
    """Wait for a condition; it is checked when memory changes."""
    changed = asyncio.Event()
    stop = manager.memory.listen(lambda _: changed.set())
    try:
        async with asyncio.timeout(SECONDS):
            while not holds():
                await changed.wait()
                changed.clear()
    finally:
        stop()


async def report(manager: Manager, task: Task, state: TaskState) -> None:
    """Write a task state as the task's agent does."""
    status = TaskStatus(state=state, timestamp=manager.clock.now())
    await manager.kv.txn((), (Put(keys.status_key(task.id).encode(), encode(status)),))
    await until(manager, lambda: _state(manager, task) >= state)


def _state(manager: Manager, task: Task) -> TaskState:
    found = manager.memory.task(task.id)
    return found.status.state if found is not None else TaskState.ORPHANED


async def assigned(manager: Manager, name: str, count: int) -> list[Task]:
    """Wait until `count` tasks of a service are assigned, and return them."""

    def found() -> list[Task]:
        service = manager.memory.service_named(name)
        if service is None:
            return []
        return [
            task
            for task in manager.memory.tasks_of_service(service.id)
            if task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED
        ]

    await until(manager, lambda: len(found()) == count)
    return found()

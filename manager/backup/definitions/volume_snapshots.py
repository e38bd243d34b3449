"""Reads the snapshots of the volumes that an app's definitions name."""

import asyncio
from collections.abc import Collection

from manager.backup.storage.repositories import Repositories
from manager.backup.volumes.catalog import Saved, saved_of_app
from shoal.model.errors import first_of

_READ_AT_ONCE = 3


async def read_saved(
    repositories: Repositories, app: str, volumes: Collection[str]
) -> list[Saved]:
    """Raise if any of the repositories exists and cannot be read."""
    turns = asyncio.Semaphore(_READ_AT_ONCE)

    async def read(name: str) -> list[Saved]:
        async with turns:
            snapshots = await (await repositories.open(name)).snapshots()
        return list(saved_of_app(app, name, snapshots))

    names = [name for name in await repositories.volumes() if name in volumes]
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(read(n), name=f"snapshots of {n}") for n in names]
    except ExceptionGroup as failures:
        raise first_of(failures) from failures
    return [entry for task in tasks for entry in task.result()]

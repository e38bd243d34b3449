"""Removes what a restore leaves behind, also if the agent has ended in the middle of it."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

from agent.backups.pauses import resume_left_over
from agent.engine.engine import Engine
from shoal.common.linux import libc
from shoal.common.linux.listings import matching
from shoal.model.errors import Conflict, NotFound

RESTORE_LABEL = "shoal.backup.loading"
"""Container label that Shoal sets (`ID`): The temporary container that [loads a
dump](docs/reference/databases.md#how-a-dump-is-restored).

Only admins may use a container with it.
"""


def secrets_directory(engine: Engine, restore: str) -> Path:
    return engine.run_directory / f"restore-{restore}-secrets"


async def remove_loader(engine: Engine, restore: str) -> None:
    """Remove a restore's container, its temporary volumes and its secrets."""
    for container in list(engine.registry):
        if container.record.config.labels.get(RESTORE_LABEL) == restore:
            with suppress(NotFound):
                await engine.remove(container.id, force=True, volumes=True)
            for mount in container.record.mounts:
                await asyncio.to_thread(_remove_staged, engine, mount.name)
    await asyncio.to_thread(_unmount, secrets_directory(engine, restore))


async def remove_leftovers(engine: Engine) -> None:
    """Remove the containers and secrets of an earlier agent's restores, and end its pauses."""
    await resume_left_over(engine)
    labelled = (c.record.config.labels.get(RESTORE_LABEL, "") for c in engine.registry)
    mounted = await asyncio.to_thread(
        lambda: matching(engine.run_directory, "restore-*-secrets")
    )
    for restore in {*labelled, *(path.name.split("-")[1] for path in mounted)}:
        if restore.isalnum():
            await remove_loader(engine, restore)


def _remove_staged(engine: Engine, name: str) -> None:
    """Remove an unclaimed anonymous volume: mounted by name, it outlasts its container."""
    volumes = engine.volumes
    if volumes.is_adoptable(name) and name not in volumes.outdated:
        with suppress(NotFound, Conflict):
            volumes.remove(name, engine.users_of)


def _unmount(directory: Path) -> None:
    if os.path.ismount(directory):
        libc.detach_mount(directory)
    with suppress(FileNotFoundError):
        directory.rmdir()

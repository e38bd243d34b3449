"""Replaces all files of a volume in one step, for restores and moves."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from agent.disk.tree_removal import remove_tree_if_possible
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.volumes import archives
from agent.volumes.local_driver import Volume
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.libc import sync_file_system
from shoal.model.errors import Conflict, FailedPrecondition


def plain_volume(engine: Engine, name: str) -> Volume:
    """Return a volume whose files are in its own directory; refuse any other."""
    if (other := engine.plugins.records.get(name)) is not None:
        raise FailedPrecondition(
            f"volume {name} belongs to the plugin {other.driver}: back it up where the"
            " plugin keeps it"
        )
    volume = engine.volumes.get(name)
    if volume.options:
        raise FailedPrecondition(
            f"volume {name} only mounts {volume.options.get('device')}: back that up"
        )
    return volume


def running_users(engine: Engine, name: str) -> list[Container]:
    return [user for user in map(engine.find, engine.users_of(name)) if user.state.running]


def check_unused(engine: Engine, name: str) -> None:
    if users := running_users(engine, name):
        user = users[0].record.name.lstrip("/")
        raise Conflict(f"container {user} uses volume {name}: stop it first")


@asynccontextmanager
async def staging_directory(engine: Engine) -> AsyncIterator[Path]:
    """Yield an empty directory on the volumes' disk, and remove it afterwards."""
    directory = engine.volumes.new_staging_directory()
    try:
        yield directory
    finally:
        await uninterrupted(asyncio.to_thread(remove_tree_if_possible, directory))


async def replace_files(
    engine: Engine,
    name: str,
    staged: Path,
    labels: Mapping[str, str],
    check: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Swap a volume's files with `staged`, creating the volume with `labels` if needed.

    `check` may refuse at the last moment, as a running container does.
    """
    if engine.plugins.records.get(name) is None:
        await asyncio.to_thread(engine.volumes.ensure, name, labels=labels)
    volume = plain_volume(engine, name)
    async with engine.seeder.lock(name):
        if check is not None:
            await check()
        check_unused(engine, name)
        async with engine.seeder.replacing(volume, labels):
            archives.exchange(staged, Path(volume.mountpoint))
            await asyncio.to_thread(sync_file_system, staged)
    await asyncio.to_thread(engine.volumes.unmark, name)
    engine.events.publish("volume", "create", name, {"driver": "local"})

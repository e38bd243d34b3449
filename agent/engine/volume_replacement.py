"""Reads and replaces all files of a volume, for backups, restores and moves."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from shlex import quote

from agent.disk.tree_removal import mounts_in, remove_tree_if_possible
from agent.disk.tree_sizes import measure_files
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.files.volume_use import check_no_copy
from agent.volumes import archives, replicated_files, users_file
from agent.volumes.records import Volume
from agent.volumes.seeding.record import Seed
from shoal.common.aio.copy_watch import in_watched_thread, sync_watched, unmeasured
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.errors import Conflict, FailedPrecondition, NotFound, Unavailable
from shoal.model.services.dockerenv import users_in, with_users
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

Check = Callable[[], Awaitable[None]]
"""May refuse a replacement at the last moment, as a running container does."""
Replace = Callable[[], Awaitable[None]]


def plain_volume(engine: Engine, name: str) -> Volume:
    """Return a volume whose files Shoal stores, replicated or not; refuse any other."""
    if (other := engine.plugins.records.get(name)) is not None:
        raise FailedPrecondition(
            f"volume {name} belongs to the plugin {other.driver}: back it up where the"
            " plugin keeps it"
        )
    engine.volumes.check_open(name)
    volume = engine.volumes.get(name)
    if volume.options:
        raise FailedPrecondition(
            f"volume {name} only mounts {volume.options.get('device')}: back that up"
        )
    return volume


async def travelling_labels(engine: Engine, volume: Volume) -> Mapping[str, str]:
    """Return a volume's labels with the facts that `replacement` gives its copy."""
    read = partial(users_file.read, Path(volume.mountpoint))
    users = await engine.volumes.on_files(volume.name, read)
    return with_users(await engine.seeder.labels(volume), users)


def running_users(engine: Engine, name: str) -> list[Container]:
    return [user for user in map(engine.find, engine.users_of(name)) if user.state.running]


def running_writers(engine: Engine, name: str) -> list[Container]:
    return [
        user
        for user in running_users(engine, name)
        if any(mount.name == name and mount.rw for mount in user.record.mounts)
    ]


def check_unused(engine: Engine, name: str) -> None:
    check_no_copy(map(engine.find, engine.users_of(name)), name)
    if users := running_users(engine, name):
        user = users[0].record.name.lstrip("/")
        raise Conflict(f"container {user} uses volume {name}: stop it first")


def check_no_mounts(engine: Engine, name: str) -> None:
    """Refuse to replace files among which something is mounted: it would leave with them."""
    try:
        directory = Path(plain_volume(engine, name).mountpoint).parent
    except NotFound:  # the replacement creates it
        return
    if not engine.volumes.is_replicated(name) and (mounted := mounts_in(directory)):
        raise FailedPrecondition(
            f"cannot replace the files of volume {name}: a file system is mounted in it."
            f" Unmount it first, on the volume's node: umount {quote(str(mounted[-1]))}"
        )


@asynccontextmanager
async def files_to_read(engine: Engine, name: str) -> AsyncIterator[Path]:
    """Yield a volume's directory; for a replicated volume, that of a snapshot."""
    async with engine.replicated.using(name):
        volume = plain_volume(engine, name)
        if not engine.volumes.is_replicated(name):
            yield Path(volume.mountpoint)
            return
        async with engine.replicated.replicator().snapshot(name) as root:
            yield root / FILES_DIRECTORY


@asynccontextmanager
async def staging_directory(engine: Engine) -> AsyncIterator[Path]:
    """Yield an empty directory on the volumes' disk, and remove it afterwards."""
    directory = engine.volumes.new_staging_directory()
    try:
        yield directory
    finally:
        await uninterrupted(in_watched_thread(remove_tree_if_possible, directory))


@asynccontextmanager
async def replacement(
    engine: Engine,
    name: str,
    staged: Path,
    labels: Mapping[str, str],
    check: Check | None = None,
) -> AsyncIterator[Replace]:
    """Yield a function that swaps a volume's files with those of `staged`, in one step.

    It creates a missing volume with `labels`. A replicated volume is grown and gets a copy of
    the files first, so that this step is quick.
    """
    if not engine.volumes.is_replicated(name):
        yield partial(_replace_directory, engine, name, staged, labels, check)
        return
    replicated = engine.replicated
    engine.volumes.check_open(name)
    size, files = await in_watched_thread(measure_files, staged)
    with unmeasured():
        await replicated.replicator().make_room(name, size, files)
        await replicated.wait_briefly(name)  # growing may have unmounted it
    with replicated.staging_name() as copy:
        try:
            await replicated.in_file_system(name, replicated_files.stage, copy, staged)
            yield partial(_replace_replicated, engine, name, copy, labels, check)
        finally:
            with suppress(Unavailable):  # then the next mount removes it
                await replicated.in_file_system(name, replicated_files.discard, copy)


async def _replace_directory(
    engine: Engine, name: str, staged: Path, labels: Mapping[str, str], check: Check | None
) -> None:
    if engine.plugins.records.get(name) is None:
        await asyncio.to_thread(engine.volumes.ensure, name, labels=labels)
    async with engine.seeder.lock(name), engine.replicated.using(name):
        volume = plain_volume(engine, name)
        if engine.volumes.is_replicated(name):
            raise _converted(name)
        check_no_mounts(engine, name)
        if check is not None:
            await check()
        check_unused(engine, name)
        async with engine.seeder.replacing(volume, labels):
            archives.exchange(staged, Path(volume.mountpoint))
            users_file.take_over(Path(volume.mountpoint), users_in(labels))
            await sync_watched(staged)
    await asyncio.to_thread(engine.volumes.unmark, name)
    engine.events.publish("volume", "create", name, {"driver": "local"})


async def _replace_replicated(
    engine: Engine, name: str, copy: str, labels: Mapping[str, str], check: Check | None
) -> None:
    replicated = engine.replicated
    await replicated.wait_briefly(name)
    async with engine.seeder.lock(name):
        if check is not None:
            await check()
        async with replicated.using(name), replicated.changing(name, "it is being restored"):
            if (mount := engine.volumes.mount_of(name)) is None:
                raise _converted(name)
            check_unused(engine, name)
            if replicated.is_in_use(name):
                raise Conflict(f"a container starts with volume {name}: stop it first")
            swap = partial(
                replicated_files.swap, mount, copy, Seed.of_labels(labels), users_in(labels)
            )
            await engine.volumes.on_files(name, swap)
    engine.events.publish("volume", "create", name, {"driver": "local"})


def _converted(name: str) -> Conflict:
    return Conflict(f"volume {name} was converted meanwhile: restore it again")

"""Finds the containers that write to a volume, and the databases that they serve."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from agent.backups.databases.detection import (
    DATABASES,
    DataDirectory,
)
from agent.backups.dump_choice import VolumeUser
from agent.backups.scripts import launch_of
from agent.backups.served_directories import Served, databases_in, served_directories
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.records import MountPoint
from agent.engine.volume_replacement import running_writers
from shoal.model.backups.volume_jobs import BackupJob
from shoal.model.errors import Conflict, NotFound
from shoal.model.volumes.snapshot_content import (
    DumpFormat,
)


class UserSurvey:
    """Reads the present state of the containers on a backup's volume."""

    def __init__(self, engine: Engine, job: BackupJob) -> None:
        self._engine = engine
        self._job = job

    async def check_stopped(self, databases: Iterable[DumpFormat]) -> None:
        for container in self.writers():
            programs = await self._programs(container)
            for database in (DATABASES[kind] for kind in databases):
                if not programs.isdisjoint(database.servers):
                    raise Conflict(
                        f"{database.name} started while its files were saved: back it up again"
                    )

    def writers(self) -> list[Container]:
        return running_writers(self._engine, self._job.volume)

    async def users(self) -> list[VolumeUser]:
        return [await self._user(container) for container in self.writers()]

    async def _user(self, container: Container) -> VolumeUser:
        sources = {source.task_id: source for source in self._job.sources}
        served = await asyncio.to_thread(served_directories, await self._pids(container))
        mounts = container.record.mounts
        return VolumeUser(
            id=container.id,
            image=container.record.config.image,
            env=launch_of(container).env,
            source=sources.get(container.record.owner),
            programs=await self._programs(container),
            served=frozenset(directory.format for directory in served),
            volumes=[
                (mount, await self._databases_in(mount, served))
                for mount in mounts
                if mount.type == "volume" and mount.rw
            ],
            anonymous=frozenset(
                filter(self._engine.volumes.is_adoptable, (mount.name for mount in mounts))
            ),
        )

    async def _databases_in(
        self, mount: MountPoint, served: set[Served]
    ) -> list[DataDirectory]:
        volumes, name = self._engine.volumes, mount.name
        if name not in volumes or volumes.get(name).options:  # a file server may hang
            return []
        files = Path(volumes.get(name).mountpoint)
        return await volumes.on_files(name, partial(databases_in, files, mount, served))

    async def _programs(self, container: Container) -> frozenset[str]:
        return await asyncio.to_thread(_names_of, await self._pids(container))

    async def _pids(self, container: Container) -> Iterable[int]:
        try:
            return await self._engine.runtime.pids(container.id)
        except Conflict, NotFound:  # it has just exited
            return ()


def _names_of(pids: Iterable[int]) -> frozenset[str]:
    names = set()
    for pid in pids:
        with suppress(OSError):  # it has just exited
            names.add(Path(f"/proc/{pid}/comm").read_text(errors="replace").strip())
    return frozenset(names)

"""Copies uploaded project files ("seeds") into volumes that replace a task's binds."""

import posixpath
from collections.abc import Iterable, Iterator
from functools import partial

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.records import MountPoint
from agent.volumes.seeding.plan import OtherUsers
from agent.volumes.seeding.record import Seed
from agent.volumes.seeding.task_seeding import SeedImages, SeedRequest, TaskSeeding
from shoal.model.apps.files.project_binds import bind_path
from shoal.model.assignment import AssignedTask
from shoal.model.container import Mount


class TaskSeeds:
    """Copies project files into one task's volumes. Every method is safe to retry."""

    def __init__(self, engine: Engine, images: SeedImages, task: AssignedTask) -> None:
        self._engine = engine
        self._seedings = {
            mount.source: TaskSeeding(
                engine.seeder,
                _request(task, mount),
                images,
                partial(self._other_users, mount.source),
            )
            for mount in task.container.mounts
            if mount.type == "volume" and mount.source and bind_path(mount)
            if not _has_driver(mount)
        }
        self._task_id = task.id

    async def fetch(self) -> None:
        """Fetch the project files before the container and its volumes are created."""
        for name, seeding in self._seedings.items():
            if self._engine.plugins.records.get(name) is None:
                await seeding.fetch()

    async def prepare(self, container: Container) -> None:
        for seeding in self._of_local_volumes(container):
            async with self._engine.replicated.using(seeding.request.volume):
                await seeding.prepare()

    async def apply(self, container: Container) -> None:
        """Write the project files to the volumes just before the container starts."""
        for seeding in () if container.state.running else self._of_local_volumes(container):
            async with self._engine.replicated.using(seeding.request.volume):
                await seeding.apply()

    def progress(self) -> str:
        """Describe the copy the task is running or waiting for; empty if none."""
        return "; ".join(filter(None, map(self._engine.seeder.progress, self._seedings)))

    def _of_local_volumes(self, container: Container) -> Iterator[TaskSeeding]:
        mounts = container.record.mounts
        for name, seeding in self._seedings.items():
            is_local = any(mount.name == name and not mount.is_of_plugin for mount in mounts)
            if is_local and not self._engine.volumes.get(name).options:
                points = frozenset(_mount_points(container, name))
                subpaths = {_path(mount) for mount in _mounts_of(container, name)}
                seeding.set_mount_points(points | subpaths)
                yield seeding

    def _other_users(self, name: str) -> OtherUsers | None:
        containers = [
            container
            for container in map(self._engine.find, self._engine.users_of(name))
            if container.record.owner != self._task_id
            and (container.may_run or container.lock.locked())  # it may be starting
        ]
        if not containers:
            return None
        mounts = [mount for container in containers for mount in _mounts_of(container, name)]
        writable = frozenset(_path(mount) for mount in mounts if mount.rw)
        pinned = writable.union(*(_mount_points(container, name) for container in containers))
        return OtherUsers(
            writable=writable, pinned=pinned, mounted=pinned.union(map(_path, mounts))
        )


def _request(task: AssignedTask, mount: Mount) -> SeedRequest:
    return SeedRequest(
        volume=mount.source,
        path=bind_path(mount),
        seed=Seed.of_labels(mount.volume_options.labels if mount.volume_options else {}),
        service_id=task.service_id,
        service_name=task.service_name,
    )


def _has_driver(mount: Mount) -> bool:
    driver = mount.volume_options.driver_config if mount.volume_options else None
    return driver is not None and (driver.name not in ("", "local") or bool(driver.options))


def _mounts_of(container: Container, volume: str) -> Iterable[MountPoint]:
    return (m for m in container.record.mounts if m.type == "volume" and m.name == volume)


def _path(mount: MountPoint, below: str = "") -> str:
    """Convert a path in a mount to a path in its volume."""
    return posixpath.normpath(f"/{mount.subpath}/{below}").lstrip("/")


def _mount_points(container: Container, volume: str) -> Iterator[str]:
    """Yield the paths in a volume that the runtime creates for nested mounts."""
    record = container.record
    targets = [mount.destination for mount in (*record.mounts, *record.files)]
    targets += (mount.destination for mount in record.tmpfs)
    for mount in _mounts_of(container, volume):
        prefix = mount.destination.rstrip("/") + "/"
        yield from (
            _path(mount, t.removeprefix(prefix)) for t in targets if t.startswith(prefix)
        )

"""Lets a task's container take over the files that the managers have named for it."""

import shutil
from collections.abc import Callable

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.files import handover
from agent.engine.records import MountPoint
from agent.task_delays import delayed_by
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why


class TaskFiles:
    """The files outside volumes of one task. Every method is safe to retry."""

    def __init__(self, engine: Engine, assignments: Callable[[], Assignments]) -> None:
        self._engine = engine
        self._assignments = assignments
        self._reported: tuple[str, ...] = ()
        self._copy: tuple[MountPoint, int] | None = None

    async def take_over(self, task: AssignedTask, container: Container) -> None:
        """Call before a container's start. It does nothing once the container has run."""
        source = task.files_from
        old = self._engine.registry.of_task(source.task) if source is not None else None
        if source is None or old is None or container.state.started_at is not None:
            return
        ending = self._assignments().tasks.get(source.task)
        with delayed_by(Why.WAITS_FOR_TASK(source.task, "to stop using its files").text):
            while old.state.running and (
                not ending or ending.desired_state > TaskState.COMPLETE
            ):
                await old.next_change()
        if not source.volumes:
            await handover.move_files(old, container)
            await self._engine.data_watch.search_again(old)
        for mount in container.record.mounts:
            if mount.name in source.volumes and self._is_new(container, mount):
                await self._fill(old, container, mount)

    def has_news(self, container: Container) -> bool:
        """Whether the paths with data have changed since the last call."""
        reported, self._reported = self._reported, container.record.data_paths
        return reported != self._reported

    def progress(self) -> str:
        """Describe the running copy; empty if there is none."""
        if self._copy is None:
            return ""
        mount, used = self._copy
        copied = max(shutil.disk_usage(mount.source).used - used, 0) // 1_000_000
        return f"copying the last container's files into volume {mount.name}: about {copied} MB"

    async def _fill(self, old: Container, new: Container, mount: MountPoint) -> None:
        self._copy = mount, shutil.disk_usage(mount.source).used
        try:
            await handover.fill_volume(old, new, mount, self._engine.image_layers)
        finally:
            self._copy = None

    def _is_new(self, container: Container, mount: MountPoint) -> bool:
        """A volume that the service has emptied itself must stay empty."""
        if mount.is_of_plugin or self._engine.volumes.get(mount.name).options:
            return False
        users = map(self._engine.find, self._engine.users_of(mount.name))
        return not any(
            user.state.started_at
            for user in users
            if user.service_name == container.service_name
        )

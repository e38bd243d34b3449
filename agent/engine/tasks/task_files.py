"""Lets a task's container continue with the files that the managers have named for it.

Old files can keep a program from starting, where a new container would work. So a task whose
program ends before it is ready makes further attempts, while it gets no requests:

    attempt            made if                                    if it succeeds
    WITHOUT_PID_FILES  there are pid files of an earlier run      the task runs
    TRIAL, no files    the program has done better with them      the next attempt follows
    FILES_AGAIN        the trial has succeeded                    the task runs
    a clean start      the files have failed a second time        the task runs

The second try with the files tells a stale lock from a database that was late. After a failed
trial the task fails, and the old container has the files for the next task. Recognized data
gets no trial.
"""

import asyncio
import math
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

import structlog
from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.files import handover
from agent.engine.own_ports import own_ports
from agent.engine.records import Attempt, LayerHistory, MountPoint
from agent.engine.tasks.earlier_runs import (
    EARLY_SECONDS,
    has_ended_early,
    has_ended_with_host,
    has_files,
    history_after,
    may_retry,
)
from agent.runtime.task_controller import RuntimeFailure
from agent.task_delays import delayed_by
from shoal.common.clock import monotonic
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.versions import app_of
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.errors import ClusterError, ResourceExhausted
from shoal.model.ids import TaskID
from shoal.model.states import RestartCondition, TaskState
from shoal.model.stored_causes import Why
from shoal.model.volumes.container_data import LeftBecause

_log = structlog.get_logger(__name__)

_FIRST_SECONDS = 0.5
"""How long a program with old files must run, if nothing else shows that it is ready."""
_LISTENING_SECONDS = 3.0
"""A program that has failed sooner must outlast that time, even if it listens."""
_STOPPING_SECONDS = 15.0
"""How long a task waits for the old container to stop, before it takes a copy instead."""
_OVERLAP = timedelta(minutes=2)

Start = Callable[[Container], Awaitable[None]]


class TaskFiles:
    """The files outside volumes of one task. Every method is safe to retry.

    `task` returns its latest assignment.
    """

    def __init__(
        self,
        engine: Engine,
        task: Callable[[], AssignedTask],
        assignments: Callable[[], Assignments],
    ) -> None:
        self._engine = engine
        self._task = task
        self._assignments = assignments
        self._reported: tuple[tuple[str, ...], bool] = (), False
        self._copy: tuple[str, str, int] | None = None
        self._started_at = monotonic()

    async def take_over(self, container: Container) -> None:
        """Call before a container's start. It takes files only before the first one."""
        source = self._task().files_from
        old = self._engine.registry.of_task(source.task) if source is not None else None
        is_new = container.state.started_at is None and not container.record.layer.source
        if source is not None and old is not None and is_new:
            await self._wait_for_stop(old)
            if not handover.may_write(old) and (earlier := self._source_of(old)) is not None:
                await handover.finish_move(earlier, old)  # its task may have ended before that
            if not source.volumes and _fits(old, container):
                await self._take(old, container, history_after(old))
            for mount in container.record.mounts:
                if mount.name in source.volumes and self._is_new(container, mount):
                    await self._fill(old, container, mount)

    def note_started(self) -> None:
        """Call when the program runs. The launch before that says nothing about its files."""
        self._started_at = monotonic()

    async def try_starts(self, container: Container, start: Start, again: Start) -> None:
        """Start the container until an attempt decides. Both calls return once it is ready."""
        if not container.may_run and (old := self._source_of(container)) is not None:
            await handover.finish_move(old, container)
        while True:
            try:
                await start(container)
            except (RuntimeFailure, ClusterError) as failure:
                if not await self._prepare_next_attempt(container, failure):
                    raise
            else:
                if container.may_run and container.record.layer.attempt is Attempt.TRIAL:
                    await self._end_trial(container)
                elif not await self._prepare_next_attempt(container, None):
                    break
            start = again
        if container.may_run:
            self._note_ready(container)
            await self._catch_up_with_source(container)

    async def has_lasted(self, container: Container) -> bool:
        """Whether a container that seems ready is past the time at which old files fail."""
        layer = container.record.layer
        if layer.attempt is Attempt.NONE:
            return True
        factor = 2 if layer.attempt is Attempt.TRIAL else 1.25
        if monotonic() - self._started_at >= _FIRST_SECONDS + factor * layer.failed_after:
            return True
        if 0 < layer.failed_after < _LISTENING_SECONDS:
            return False
        return self._is_checked(container) or bool(await own_ports(self._engine, container))

    def adopt(self, container: Container) -> None:
        """Call when the task runs, whose start may not have noted that."""
        # COMPAT(stored 0.8): That release noted nothing. A power cut can lose the note too.
        if container.record.layer.ready_at is None:
            self._note_ready(container)

    def _note_ready(self, container: Container) -> None:
        """Note that the task runs. From now on, an app's container has files worth keeping."""
        labels, layer = container.record.config.labels, container.record.layer
        if app_of(labels) and not is_one_off(labels) and not layer.is_gone:
            now = self._engine.clock.now()
            container.change_layer(
                attempt=Attempt.NONE,
                ready_at=layer.ready_at or now,
                last_ready_at=now,
                has_served=layer.has_served or self._is_checked(container),
            )

    async def before_local_restart(self, container: Container) -> None:
        """Remove pid files if they may be why the last restart has failed."""
        state = container.state
        if container.record.restart_count and state.started_at and has_ended_early(container):
            await self._remove_pid_files(container, state.started_at.timestamp())

    async def search_unless_restarted(self, container: Container) -> None:
        """Search an ended container for data. A crashed task's restart does not wait for it."""
        is_final = self._task().restart_condition == RestartCondition.NONE
        if is_final or has_ended_with_host(container):
            await self._engine.data_watch.search_ended(container)

    async def note_end(self, container: Container) -> None:
        """Call when a task has ended, whose successor may lack some of its files."""
        ended_at = container.state.finished_at
        if ended_at is None or container.record.layer.ready_at is None:
            return
        if self._task().is_moving:
            await handover.note_left(container, LeftBecause.MOVED)
        for other in list(self._engine.registry):
            layer = other.record.layer
            if layer.copy is None or layer.copy.container != container.id:
                continue
            has_overlapped = ended_at - (other.state.finished_at or ended_at) < _OVERLAP
            is_successor = other.state.running or (
                container.record.stopped_by_hand and has_overlapped
            )
            if layer.attempt is Attempt.NONE and is_successor:
                await self._catch_up(container, other)

    def has_news(self, container: Container) -> bool:
        """Whether the files' part of the task's status has changed since the last call."""
        reported = self._reported
        self._reported = container.record.data_paths, has_files(container)
        return reported != self._reported

    def progress(self) -> str:
        """Describe the running copy; empty if there is none."""
        if self._copy is None:
            return ""
        destination, path, used = self._copy
        copied = max(shutil.disk_usage(path).used - used, 0) // 1_000_000
        return f"copying the last container's files{destination}: about {copied} MB"

    async def _wait_for_stop(self, old: Container) -> None:
        """Wait for a container that is stopping, because it may still save its state."""
        task = TaskID(old.record.owner)
        ending = self._assignments().tasks.get(task)
        if ending is not None and ending.desired_state <= TaskState.COMPLETE:
            return
        reason = Why.WAITS_FOR_TASK(task, "to stop using its files").text
        with delayed_by(reason), suppress(TimeoutError):
            async with asyncio.timeout(None if old.record.data_paths else _STOPPING_SECONDS):
                while old.state.running:
                    await old.next_change()

    async def _take(self, old: Container, new: Container, history: LayerHistory) -> None:
        is_copy = handover.may_write(old)
        self._copy = "", str(new.directory), shutil.disk_usage(new.directory).used
        try:
            await handover.take_files(old, new, history)
        except (ResourceExhausted, OSError) as error:
            if not is_copy:
                raise
            _log.warning("container's files not copied", id=old.id, reason=str(error))
            await handover.start_clean(old, new, LeftBecause.FAILED_COPY)
        finally:
            self._copy = None
        if old.record.layer.is_gone and new.record.data_paths:
            await self._engine.data_watch.search_again(old)

    async def _prepare_next_attempt(
        self, container: Container, failure: Exception | None
    ) -> bool:
        """Return whether a container that has not got ready is started once more."""
        layer, state = container.record.layer, container.state
        if layer.attempt in (Attempt.NONE, Attempt.TRIAL) or not may_retry(container, failure):
            return False
        if layer.attempt is Attempt.FILES and state.started_at is not None:
            container.change_layer(attempt=Attempt.WITHOUT_PID_FILES)
            if await self._remove_pid_files(container, state.started_at.timestamp()):
                return True
        old = self._source_of(container)
        has_done_better = layer.has_served or (
            failure is not None and has_ended_early(container)
        )
        if old is None or not has_done_better:
            return False
        await self._engine.data_watch.search_ended(container)
        if container.record.data_paths:
            return False
        if layer.attempt is Attempt.FILES_AGAIN:
            _log.warning("task starts without its old files", task=container.record.owner)
            await handover.start_clean(old, container, LeftBecause.FAILED_START)
        else:
            container.change_layer(failed_after=min(state.run_seconds, EARLY_SECONDS))
            await self._remove_pid_files(container, math.inf)
            await handover.give_back(old, container)
        return True

    async def _end_trial(self, container: Container) -> None:
        """Stop a trial that has succeeded. Only its volumes need an orderly stop."""
        has_volumes = any(mount.rw for mount in container.record.mounts)
        await self._engine.lifecycle.stop(container, None if has_volumes else 0)
        old = self._source_of(container)
        if old is None or old.record.layer.is_gone:
            container.change(layer=LayerHistory(source=container.record.layer.source))
            return
        history = replace(container.record.layer, attempt=Attempt.FILES_AGAIN, copy=None)
        await self._take(old, container, history)

    async def _remove_pid_files(self, container: Container, before: float) -> bool:
        if removed := await handover.remove_pid_files(container, before):
            _log.info("stale pid files removed", task=container.record.owner, paths=removed[:8])
        return bool(removed)

    async def _catch_up_with_source(self, container: Container) -> None:
        copy = container.record.layer.copy
        old = self._engine.registry.get(copy.container) if copy is not None else None
        if old is not None:
            await self._catch_up(old, container)

    async def _catch_up(self, old: Container, new: Container) -> None:
        if handover.may_write(old):
            return
        try:
            await handover.catch_up(old, new)
        except OSError as error:  # the old container keeps its files
            _log.warning("late changes not passed on", id=old.id, reason=str(error))

    def _source_of(self, container: Container) -> Container | None:
        source = container.record.layer.source
        return self._engine.registry.get(source) if source else None

    def _is_checked(self, container: Container) -> bool:
        """Whether the task is ready only after a health check, or with open ports."""
        routed = self._task().routed_ports
        return container.health is not None or bool(
            routed and (routed.ports or routed.expected)
        )

    async def _fill(self, old: Container, new: Container, mount: MountPoint) -> None:
        used = shutil.disk_usage(mount.source).used
        self._copy = f" into volume {mount.name}", mount.source, used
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


def _fits(old: Container, new: Container) -> bool:
    """A tag may have moved. Only recognized data is worth keeping on top of another image."""
    return old.record.image_id == new.record.image_id or bool(old.record.data_paths)

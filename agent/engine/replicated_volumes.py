"""Decides when containers and jobs may use a replicated volume, and ends their use of it."""

import asyncio
import shutil
from asyncio.subprocess import DEVNULL
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Concatenate

from agent.disk.room_guard import room_guard
from agent.disk.tree_removal import remove_tree_if_possible
from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.run_resources import RELEASE_SECONDS
from agent.task_delays import cancelled_at_stop, report_delay
from agent.volumes import conversions
from agent.volumes.local_driver import STAGING, Volumes
from agent.volumes.replication_interface import ReplicatedStorage
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.random_values import new_hex_id
from shoal.model.errors import Conflict, Unavailable
from shoal.model.stored_causes import Why

_CONVERTING = "it is being converted"
_BRIEF_SECONDS = 30.0
_LEFTOVER_SECONDS = 1.0


class ReplicatedVolumes:
    """Implements `agent.volumes.replication_interface.VolumeHost`.

    Attributes:
        storage: the replicator, which sets this before it opens a volume.
    """

    def __init__(
        self, volumes: Volumes, registry: Registry, lifecycle: Lifecycle, clock: Clock
    ) -> None:
        self.storage: ReplicatedStorage | None = None
        self._volumes = volumes
        self._registry = registry
        self._lifecycle = lifecycle
        self._clock = clock
        self._changed = asyncio.Event()
        self._jobs: defaultdict[str, set[asyncio.Timeout]] = defaultdict(set)
        self._staging_names: set[str] = set()

    # -- for the replicator -------------------------------------------------------------------

    def held(self) -> Collection[str]:
        return [v.name for v in self._volumes if self._volumes.is_replicated(v.name)]

    async def hold(self, name: str, labels: Mapping[str, str]) -> None:
        if self._volumes.is_replicated(name):
            return
        is_damaged = (self._volumes.directory / name).is_file()  # its users have the right data
        if (self.is_in_use(name) or self._jobs.get(name)) and not is_damaged:
            raise conversions.name_taken(name)
        async with self.changing(name, "it is being created"):
            await _in_thread(conversions.hold, self._volumes, name, labels, self._clock.now())

    async def hold_directory(self, name: str) -> Path:
        if not self._volumes.is_replicated(name):
            conversions.check_convertible(self._volumes.get(name))
        async with self.changing(name, _CONVERTING):
            await self.vacate(name, _CONVERTING, kill=False)
            return await _in_thread(conversions.set_aside, self._volumes, name)

    async def open(self, name: str, mount: Path) -> None:
        mount = await asyncio.to_thread(_real_path, mount)
        if self._volumes.mount_of(name) != mount:
            await _remove_leftovers(mount, self._staging_names)
        self._volumes.set_mount(name, mount)
        self._volumes.closed.pop(name, None)
        self.notify()

    def close(self, name: str, reason: str) -> None:
        if self._volumes.closed.get(name) != reason:
            self._volumes.closed[name] = reason
            self.notify()

    def is_in_use(self, name: str) -> bool:
        return bool(self._users(name))

    async def vacate(self, name: str, reason: str, *, kill: bool) -> None:
        self.close(name, reason)
        for job in self._jobs.get(name, ()):
            if not job.expired():
                job.reschedule(asyncio.get_running_loop().time())
        error = Why.ENDED_FOR_VOLUME(name, reason).text
        await run_all(self._end(user, error, kill=kill) for user in self._users(name))
        while self._jobs.get(name):
            await self._changed.wait()
        self._volumes.set_mount(name, None)

    async def drop_original(self, name: str) -> None:
        await _in_thread(conversions.drop_original, self._volumes, name)

    async def restore_original(self, name: str) -> None:
        async with self.changing(name, _CONVERTING):
            if self._volumes.is_replicated(name):
                await self.vacate(name, _CONVERTING, kill=False)
            await _in_thread(conversions.restore_original, self._volumes, name)

    async def replace_original(
        self, name: str, extract: Callable[[Path], Awaitable[None]]
    ) -> None:
        staging = self._volumes.new_staging_directory()
        try:
            async with room_guard(staging, f"a plain copy of volume {name}"):
                await extract(staging / name)
            await _in_thread(conversions.replace_original, self._volumes, name, staging / name)
        finally:
            await _in_thread(remove_tree_if_possible, staging)

    async def forget(self, name: str) -> None:
        async with self.changing(name, "it is being removed"):
            await _in_thread(conversions.forget, self._volumes, name)

    @asynccontextmanager
    async def changing(self, name: str, reason: str) -> AsyncIterator[None]:
        """Close a volume of any kind during the block."""
        self._volumes.changing[name] = reason
        try:
            yield
        finally:
            self._volumes.changing.pop(name, None)
            if not self._volumes.is_replicated(name):
                self._volumes.closed.pop(name, None)
            self.notify()

    def _users(self, name: str) -> list[Container]:
        """Return the containers that run, start or end with the volume, or a bind into it."""
        if name not in self._volumes:
            return []
        directory = self._volumes.get(name).mountpoint
        return [
            container
            for container in self._registry
            if container.holds_volumes or container.lock.locked()
            if any(
                (mount.type == "volume" and mount.name == name)
                or Path(mount.source).is_relative_to(directory)
                for mount in container.record.mounts
            )
        ]

    async def _end(self, container: Container, error: str, *, kill: bool) -> None:
        if not kill and container.task_over:  # its controller is stopping it, with its hooks
            while container.state.running:
                await container.next_change()
        await self._lifecycle.interrupt(container, error, kill=kill)
        if container.holds_volumes:
            await container.leftovers.wait(RELEASE_SECONDS)
        if container.holds_volumes:
            raise Conflict(f"container {container.record.name} has not released its volumes")

    # -- for the engine -----------------------------------------------------------------------

    def notify(self) -> None:
        """Make all who wait for a volume check again."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def wait_until(self, obstacle: Callable[[], str]) -> None:
        """Wait while `obstacle` returns a reason, and report that as the task's delay."""
        with cancelled_at_stop():
            while reason := obstacle():
                report_delay(reason)
                await self._changed.wait()
        report_delay("")

    async def wait_briefly(self, name: str) -> None:
        """Give a closed volume some time to open, as it does after a remount."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_BRIEF_SECONDS):
                while self._volumes.why_closed(name):
                    await self._changed.wait()

    def replicator(self) -> ReplicatedStorage:
        if self.storage is None:
            raise Unavailable("the node's replicated volumes are not running")
        return self.storage

    async def used_bytes(self, name: str) -> int | None:
        """Return the space in use in a replicated volume, or None if it is not mounted here."""
        if (mount := self._volumes.mount_of(name)) is None:
            return None
        try:  # ext4 answers from memory, also while its device is stalled
            return (await asyncio.to_thread(shutil.disk_usage, mount)).used
        except FileNotFoundError:  # it has just been unmounted
            return None

    @contextmanager
    def staging_name(self) -> Iterator[str]:
        """Yield a name for a temporary directory in a volume, which a remount keeps."""
        self._staging_names.add(name := new_hex_id())
        try:
            yield name
        finally:
            self._staging_names.remove(name)

    async def in_file_system[**P, T](
        self,
        name: str,
        work: Callable[Concatenate[Path, P], T],
        *arguments: P.args,
        **options: P.kwargs,
    ) -> T:
        """Call `work` with the root of a replicated volume's file system, in a child."""
        async with self.using(name):
            if (mount := self._volumes.mount_of(name)) is None:
                raise Unavailable(f"volume {name} is no longer replicated: try again")
            return await self._volumes.on_files(
                name, partial(work, mount, *arguments, **options)
            )

    @asynccontextmanager
    async def using(self, name: str) -> AsyncIterator[None]:
        """Keep a volume of any kind in its place during the block.

        Raises:
            Unavailable: it is closed, or was vacated, which cancels the block.
        """
        self._volumes.check_open(name)
        job = asyncio.timeout(None)
        try:
            async with job:
                self._jobs[name].add(job)
                yield
        except TimeoutError as error:
            if not job.expired():
                raise
            reason = self._volumes.why_closed(name) or "try again"
            raise Unavailable(f"volume {name} was unmounted: {reason}") from error
        finally:
            self._jobs[name].discard(job)
            if not self._jobs[name]:
                del self._jobs[name]
            self.notify()


async def _remove_leftovers(mount: Path, kept: Collection[str]) -> None:
    """Delete the temporary files of interrupted jobs. The next mount takes what is left."""
    spared = [word for name in kept for word in ("!", "-name", name)]
    listing = ("find", str(mount / STAGING), "-mindepth", "1", "-maxdepth", "1", *spared)
    removal = ("-exec", "rm", "-rf", "--", "{}", "+")
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(_LEFTOVER_SECONDS),
            child_process(*listing, *removal, stderr=DEVNULL, kill_seconds=0) as child,
        ):
            await child.wait()  # it fails if no job has ever run


def _real_path(mount: Path) -> Path:
    """Return a mount point as the kernel lists it, without entering it."""
    return mount.parent.resolve() / mount.name


async def _in_thread[**P, T](
    work: Callable[P, T], *arguments: P.args, **options: P.kwargs
) -> T:
    return await uninterrupted(asyncio.to_thread(work, *arguments, **options))

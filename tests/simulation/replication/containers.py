"""A simulated container engine whose containers write to their volumes and flush."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import override

from agent.replication.data_path import DataPathError
from agent.runtime.task_controller import RuntimeFailure
from shoal.model.assignment import AssignedTask, AssignedVolumes
from shoal.model.errors import Conflict, NotFound
from shoal.model.ids import NodeID, TaskID
from shoal.model.stored_causes import Why
from tests.doubles.fake_controller import (
    KILLED,
    Behaviour,
    FakeContainer,
    FakeController,
    FakeHost,
)
from tests.doubles.simulated_data_path import OpenFiles, SimulatedDataPath
from tests.doubles.simulated_disks import Chunks
from tests.polling import until
from tests.simulation.replication.acknowledgements import Acknowledgements, Place
from tests.simulation.virtual_time import VirtualClock

FILES = 28
"""How many files writers use: in the end more than 80 % of the smallest volume."""
KILL_SECONDS = 5.0


class _Directory:
    """A plain volume, with the methods of `OpenFiles`."""

    def __init__(self, files: Chunks) -> None:
        self._files = files

    def contents(self) -> Chunks:
        return self._files

    async def write(self, chunk: int, data: bytes) -> None:
        self._files[chunk] = data

    async def flush(self) -> None:
        """Do nothing: the writes are durable at once."""

    def close(self) -> None:
        """Do nothing: a directory is not unmounted."""


class _Writer:
    """A container's process. It cannot be killed while a write waits."""

    def __init__(self, container: FakeContainer) -> None:
        self.container = container
        self.volumes: dict[Place, OpenFiles | _Directory] = {}
        self.task: asyncio.Task[None] | None = None
        self.is_writing = False
        self.is_signalled = False

    async def end(self) -> None:
        """Return once no write is in progress, and no other will begin."""
        self.is_signalled = True
        await until(
            lambda: not (self.is_writing and self.container.runs), seconds=None, pause=0.1
        )


class VolumeEngine(FakeHost):
    """A host's containers and volumes; implements `VolumeHost`.

    A container that finds no volume of its name gets an empty directory, as in the product.

    Attributes:
        plain: the plain volumes.
        originals: the directories that conversions have set aside.
        saved_epoch: returns the epoch of the node's saved record of a volume.
        on_change: called when `plain` has other names.
    """

    def __init__(
        self,
        node: NodeID,
        data_path: SimulatedDataPath,
        acknowledgements: Acknowledgements,
        say: Callable[[str], None],
        rng: random.Random,
        group: asyncio.TaskGroup,
    ) -> None:
        super().__init__(
            VirtualClock(), on_event=lambda task, event: say(f"{task[:5]} {event}")
        )
        self._node = node
        self._data_path = data_path
        self._acknowledgements = acknowledgements
        self._rng = rng
        self._group = group
        self._held: dict[str, None] = {}
        self._open: dict[str, Path] = {}
        self._writers: dict[TaskID, _Writer] = {}
        self._directory_ids: dict[str, str] = {}
        self._assigned = AssignedVolumes()
        self._opened = asyncio.Event()
        self.interruptions: dict[TaskID, str] = {}
        self.plain: dict[str, Chunks] = {}
        self.originals: dict[str, Chunks] = {}
        self.saved_epoch: Callable[[str], int] = lambda _: 0
        self.on_change: Callable[[], None] = lambda: None

    async def assign(self, assigned: AssignedVolumes) -> None:
        self._assigned = assigned
        self._notify()

    def close_all(self) -> None:
        """Close every held volume, as the start of an agent does."""
        self._open.clear()

    # -- containers

    @override
    def make(self, task: AssignedTask) -> FakeController:
        return _Controller(self, task)

    @override
    def lose_power(self) -> None:
        super().lose_power()
        for writer in tuple(self._writers.values()):
            self._clean_up(writer)

    async def wait_for_volumes(self, task: AssignedTask) -> None:
        names = [mount.source for mount in task.container.mounts]
        while any(map(self._is_closed, names)):
            await self._opened.wait()

    def _is_closed(self, name: str) -> bool:
        is_expected = self._assigned.replication.expects(name, exists=name in self.plain)
        return (name in self._held or is_expected) and name not in self._open

    def start_writer(self, container: FakeContainer) -> None:
        writer = self._writers[container.task.id] = _Writer(container)
        try:
            for mount in container.task.container.mounts:
                place, files = self._mount(mount.source)
                writer.volumes[place] = files
        except DataPathError:
            self.end(container.task.id, 1)
        else:
            writer.task = self._group.create_task(self._write(writer))

    async def signal(self, task: TaskID) -> None:
        if task in self._writers:
            await self._writers[task].end()

    def end(self, task: TaskID, code: int) -> None:
        if (writer := self._writers.get(task)) is not None:
            writer.container.end(code)
            self._clean_up(writer)

    def _clean_up(self, writer: _Writer) -> None:
        del self._writers[writer.container.task.id]
        for files in writer.volumes.values():
            files.close()
        if writer.task is not None:
            writer.task.cancel()

    def _mount(self, name: str) -> tuple[Place, OpenFiles | _Directory]:
        if name not in self._held:
            files = self.plain.setdefault(name, {})
            self.on_change()
            mount = self._directory_ids.setdefault(name, self._data_path.new_id())
            return Place(name, self._node, mount, None), _Directory(files)
        copy = self._data_path.copy(self._open[name].name)
        return Place(name, self._node, copy.state.engine, self.saved_epoch(name)), copy.open()

    async def _write(self, writer: _Writer) -> None:
        while True:
            await asyncio.sleep(self._rng.choice((0.0, 0.02, 0.3, 0.6)))
            if writer.is_signalled:
                return
            writer.is_writing = True
            try:
                await self._commit(*self._rng.choice(list(writer.volumes.items())))
            except DataPathError:
                self.end(writer.container.task.id, 1)
                return
            writer.is_writing = False

    async def _commit(self, place: Place, files: OpenFiles | _Directory) -> None:
        """Append to a file, and flush it at once or after a while."""
        chunk = self._rng.randint(1, FILES)
        data = files.contents().get(chunk, b"") + f"{self._rng.getrandbits(20):x},".encode()
        write = self._acknowledgements.begin(place, chunk, data)
        await files.write(chunk, data)
        await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.1, 1.0)))
        await files.flush()
        self._acknowledgements.acknowledge(write, files.contents())

    def _users(self, name: str) -> list[TaskID]:
        return [
            task
            for task, writer in self._writers.items()
            if any(place.volume == name for place in writer.volumes)
        ]

    # -- VolumeHost

    def held(self) -> Collection[str]:
        return list(self._held)

    async def hold(self, name: str, labels: Mapping[str, str]) -> None:
        async with self._data_path.step():
            if name not in self._held and (self.plain.get(name) or self._users(name)):
                raise Conflict(f"the node has another volume named {name}")
            self.plain.pop(name, None)
            self._held[name] = None
            self.on_change()

    async def hold_directory(self, name: str) -> Path:
        while self._users(name):
            await self.vacate(name, "it is being converted", kill=False)
        if name in self.plain:
            self.originals[name] = self.plain.pop(name)
            self._held[name] = None
            self.on_change()
        async with self._data_path.step():
            if name not in self.originals:
                raise NotFound(f"the original directory of volume {name} is gone")
            self._data_path.directories[Path("/originals", name)] = self.originals[name]
            return Path("/originals", name)

    async def open(self, name: str, mount: Path) -> None:
        self._open[name] = mount
        self._notify()

    def close(self, name: str, reason: str) -> None:
        self._open.pop(name, None)

    def is_in_use(self, name: str) -> bool:
        return bool(self._users(name))

    async def vacate(self, name: str, reason: str, *, kill: bool) -> None:
        self.close(name, reason)
        for task in self._users(name):
            self.interruptions[task] = Why.INTERRUPTED(
                inner=Why.ENDED_FOR_VOLUME(name, reason)
            ).text
            try:
                async with asyncio.timeout(KILL_SECONDS):
                    await self.signal(task)
            except TimeoutError as error:
                raise Conflict("a container has survived SIGKILL") from error
            self.end(task, KILLED)

    async def drop_original(self, name: str) -> None:
        async with self._data_path.step():
            self.originals.pop(name, None)

    async def restore_original(self, name: str) -> None:
        if name in self._held:
            await self.vacate(name, "it is being converted", kill=False)
        async with self._data_path.step():
            if name in self._held:
                if name not in self.originals:
                    raise NotFound(f"the original directory of volume {name} is gone")
                self.plain[name] = self.originals.pop(name)
                self._release(name)

    async def replace_original(
        self, name: str, extract: Callable[[Path], Awaitable[None]]
    ) -> None:
        staging = Path("/staging", name)
        await extract(staging)
        async with self._data_path.step():
            self.originals[name] = self._data_path.directories.pop(staging)

    async def forget(self, name: str) -> None:
        async with self._data_path.step():
            self.originals.pop(name, None)
            self._release(name)

    def _release(self, name: str) -> None:
        self._held.pop(name, None)
        self._directory_ids.pop(name, None)
        self._open.pop(name, None)
        self._notify()
        self.on_change()

    def _notify(self) -> None:
        self._opened.set()
        self._opened.clear()


class _Controller(FakeController):
    """Starts a container once its volumes are open, and stops it once its write has ended."""

    def __init__(self, engine: VolumeEngine, task: AssignedTask) -> None:
        super().__init__(engine, task, Behaviour(), VirtualClock())
        self._engine = engine

    @override
    async def start(self) -> None:
        container = self._container()
        if container.state.started_at is None:
            await asyncio.sleep(self._behaviour.start)
            await self._engine.wait_for_volumes(self._task)
            self._run(container)
            self._engine.start_writer(container)

    @override
    async def wait(self) -> bool:
        try:
            return await super().wait()
        except RuntimeFailure as failure:
            if reason := self._engine.interruptions.get(self._task.id):
                raise RuntimeFailure(reason, exit_code=KILLED) from failure
            raise

    @override
    async def shutdown(self) -> None:
        await self._engine.signal(self._task.id)
        await super().shutdown()
        self._engine.end(self._task.id, 0)

    @override
    async def remove(self) -> None:
        await self._engine.signal(self._task.id)
        await super().remove()
        self._engine.end(self._task.id, KILLED)

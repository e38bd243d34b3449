"""A host's volumes and seeder on a real file system, with seeds in directories."""

import hashlib
import os
import shutil
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import override

from msgspec.structs import replace

from agent.disk import renames
from agent.images.progress import PullProgress
from agent.runtime.task_controller import FilesMissing
from agent.volumes.local_driver import Volumes
from agent.volumes.progress import Progress
from agent.volumes.seeding.plan import OtherUsers
from agent.volumes.seeding.record import Seed
from agent.volumes.seeding.seeding_queue import SeedingQueue
from agent.volumes.seeding.task_seeding import SeedRequest, TaskSeeding
from shoal.common.clock import SystemClock
from shoal.model.apps.files.project_binds import SeedState

Files = Mapping[str, str]


class _WatchedProgress(Progress):
    def __init__(self, on_step: Callable[[], None]) -> None:
        super().__init__()
        self._on_step = on_step

    @override
    def advance(self, *, files: int = 0, size: int = 0) -> None:
        self._on_step()
        super().advance(files=files, size=size)


class SeededHost:
    """`on_step` is called in the seeding's thread for each file and each chunk."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.progress = PullProgress()
        self.on_step: Callable[[], None] = lambda: None
        self.others: OtherUsers | None = None
        self.fetched: list[str] = []
        self.root = directory / "volumes/data/_data"
        self.restart()

    def restart(self) -> None:
        self.volumes = Volumes(self.directory / "volumes", SystemClock())
        self.seeder = SeedingQueue(
            self.volumes, lambda: _WatchedProgress(lambda: self.on_step())
        )

    def seed(self, tracked: Files, untracked: Files | None = None, kind: str = "files") -> Seed:
        return Seed(
            tracked=self._upload(tracked, "files"),
            untracked=self._upload(untracked, kind) if untracked else "",
        )

    def edited(self, seed: Seed, edits: Files) -> Seed:
        return replace(seed, edits=self._upload(edits, "files"))

    def _upload(self, files: Files, kind: str) -> str:
        digest = hashlib.sha256(repr(sorted(files.items())).encode()).hexdigest()
        name = f"shoal.invalid/{kind}:{digest}"
        if not (image := self.image(name)).exists():
            image.mkdir(parents=True)
            write_files(image, files)
        return name

    def image(self, name: str) -> Path:
        return self.directory / name

    @asynccontextmanager
    async def unpacked(self, name: str) -> AsyncIterator[Path]:
        self.fetched.append(name)
        if not self.image(name).exists():
            raise FilesMissing(f"no node has {name}")
        yield self.image(name)

    async def start(self, seed: Seed, service: str = "web", *mount_points: str) -> None:
        """Seed the volume as a task does before its container starts."""
        request = SeedRequest(
            volume="data", path="./data", seed=seed, service_id=service, service_name=service
        )
        seeding = TaskSeeding(self.seeder, request, self, lambda: self.others)
        await seeding.fetch()
        self.volumes.ensure("data")
        seeding.set_mount_points(frozenset(mount_points))
        await seeding.prepare()
        await seeding.apply()

    async def state(self, *, with_files: bool = False) -> SeedState:
        return await self.seeder.state(self.volumes.get("data"), with_files=with_files)

    async def replace_by_copy(self, *, is_move: bool) -> None:
        """Replace the volume like the archive route. A restore omits its labels."""
        volume, staged = self.volumes.get("data"), self.volumes.new_staging_directory()
        labels = await self.seeder.labels(volume) if is_move else {}
        shutil.copytree(self.root, staged, symlinks=True, dirs_exist_ok=True)
        async with self.seeder.replacing(volume, labels):
            renames.exchange(staged, self.root)

    def files(self) -> dict[str, str]:
        return {
            str(path.relative_to(self.root)): path.read_text()
            for path in self.root.rglob("*")
            if path.is_file() and not path.is_symlink()
        }


def write_files(directory: Path, files: Files) -> None:
    for path, content in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(content)


def write_unnoticeably(file: Path, content: str) -> None:
    """Change a file, but not its modification time."""
    before = file.stat()
    file.write_text(content)
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

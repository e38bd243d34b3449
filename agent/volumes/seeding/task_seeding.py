"""Seeds one volume for one task, doing the slow parts while the old task still runs."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Protocol

import msgspec
import structlog
from msgspec.structs import replace

from agent.images.progress import PullProgress
from agent.runtime.task_controller import FilesMissing, RuntimeFailure
from agent.volumes.image_content import is_empty
from agent.volumes.progress import Progress
from agent.volumes.records import Volume
from agent.volumes.seeding.entries import Entries
from agent.volumes.seeding.plan import OtherUsers
from agent.volumes.seeding.record import (
    Seed,
    ServiceSeed,
    Summary,
    changes_untracked,
    is_due,
    with_service,
)
from agent.volumes.seeding.record_file import RecordFile
from agent.volumes.seeding.seed_files import SeedDirectories, list_seed
from agent.volumes.seeding.seeded_volume import SeededVolume, UnpackedSeed
from agent.volumes.seeding.seeding_queue import SeedingQueue
from shoal.model.apps.files.project_binds import content_digest, is_data_image

_log = structlog.get_logger(__name__)


class SeedImages(Protocol):
    """Implemented by `agent.engine.tasks.task_images.TaskImages`."""

    progress: PullProgress

    def unpacked(self, name: str) -> AbstractAsyncContextManager[Path]:
        """Fetch an image and yield its files; raise `FilesMissing` if no node has it."""
        ...


class SeedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A task's request to seed a volume. `path` is the bind's source in the project."""

    volume: str
    path: str
    seed: Seed
    service_id: str
    service_name: str


class TaskSeeding:
    """Seeds one volume; `other_users` reports how running containers use it, or None."""

    def __init__(
        self,
        seeder: SeedingQueue,
        request: SeedRequest,
        images: SeedImages,
        other_users: Callable[[], OtherUsers | None],
    ) -> None:
        self.request = request
        self._seeder = seeder
        self._images = images
        self._other_users = other_users
        self._listed: dict[SeedDirectories, Entries] = {}
        self._missing: set[str] = set()
        self._mount_points = frozenset[str]()

    def set_mount_points(self, paths: frozenset[str]) -> None:
        """Set the task's mount points, which do not count as writes by the app."""
        self._mount_points = paths

    async def fetch(self) -> None:
        """Fetch the images for a first seeding before an empty volume is created."""
        if self.request.volume not in self._seeder.volumes:
            async with self._unpacked(self.request.seed, is_required=True):
                pass

    async def prepare(self) -> None:
        """Fill a new volume. For an existing one, prefetch what `apply` needs."""
        await self._seed(may_update=False)

    async def apply(self) -> None:
        """Bring the volume up to date; call it just before the container starts."""
        await self._seed(may_update=True)

    async def _seed(self, *, may_update: bool) -> None:
        async with self._locked():
            volume = self._seeder.volumes.get(self.request.volume)
            file, seed = RecordFile(Path(volume.mountpoint)), self.request.seed
            summary = await self._on_files(file.summary)
            if summary is None or is_due(summary, self.request.service_id, seed):
                if await self._fill_if_new(volume, summary or Summary()):
                    return
                if await self._on_files(file.load) is None:
                    await self._rebuild_record(volume, file)
                await self._update_if_due(volume, file, may_update=may_update)
                summary = await self._on_files(file.summary)
            if may_update and summary and (noted := self._with_task(summary)) != summary:
                await self._on_files(partial(file.save_summary, noted))

    async def _fill_if_new(self, volume: Volume, summary: Summary) -> bool:
        seed = self.request.seed
        if seed == Seed() or not await self._seeder.run_on(
            volume, partial(SeededVolume.is_new, seed=seed)
        ):
            return False
        async with self._unpacked(seed, is_required=True) as unpacked:
            if self._other_users() is not None:
                return False
            summary = self._with_task(summary)
            await self._seeder.run_on(
                volume, partial(SeededVolume.fill, unpacked=unpacked, summary=summary)
            )
        return True

    async def _rebuild_record(self, volume: Volume, file: RecordFile) -> None:
        """Rebuild a lost record from the volume's previous seed, or the current one."""
        origin = await self._on_files(file.last_seed)
        current = self.request.seed
        is_other = origin is not None and origin.key != current.key
        for seed in (origin, current) if origin and is_other else (current,):
            try:
                await self._compare_with(volume, seed)
            except FilesMissing as error:  # a comparison changes no file, so the task can start
                _log.warning("volume not compared", volume=volume.name, reason=str(error))
            else:
                return

    async def _compare_with(self, volume: Volume, seed: Seed) -> None:
        async with self._unpacked(seed, skip_untracked=is_data_image(seed.untracked)) as files:
            listed = await self._with_entries(files)
            rebuild = partial(
                SeededVolume.rebuild_record, unpacked=listed, mount_points=self._mount_points
            )
            await self._seeder.run_on(volume, rebuild)

    async def _update_if_due(
        self, volume: Volume, file: RecordFile, *, may_update: bool
    ) -> None:
        seed = self.request.seed
        summary = await self._on_files(file.summary)
        if summary is None or not is_due(summary, self.request.service_id, seed):
            return
        is_held = content_digest(summary.untracked) == content_digest(seed.untracked)
        is_written = summary.is_written
        if not may_update or (seed.untracked and not is_held and not is_written):
            is_written = (await self._seeder.run_on(volume, SeededVolume.state)).is_written
        is_incomplete = summary.applied == Seed() or summary.is_interrupted
        is_required = is_incomplete or await self._on_files(
            partial(is_empty, Path(volume.mountpoint))
        )
        has_originals = not seed.edits and await self._on_files(file.originals.exists)
        is_wanted = has_originals or changes_untracked(summary, seed)
        skip = (is_written or is_held) and (is_data_image(seed.untracked) or not is_wanted)
        async with self._unpacked(
            seed, skip_untracked=skip, is_required=is_required and not (is_written or is_held)
        ) as unpacked:
            files = unpacked
            if has_originals and is_written and unpacked.directories.untracked is None:
                directories = replace(unpacked.directories, edits=file.originals)
                files = replace(unpacked, directories=directories)
            listed = await self._with_entries(files)
            if may_update:
                others = self._other_users() or OtherUsers()
                update = partial(
                    SeededVolume.update, unpacked=listed, others=others, finish=self._with_task
                )
                await self._seeder.run_on(volume, update)

    @property
    def _with_task(self) -> Callable[[Summary], Summary]:
        """A picklable function that notes the task in a summary."""
        claimants = self._seeder.volumes.services_of(self.request.volume)
        return partial(_with_task, self.request, claimants, self._mount_points)

    async def _on_files[T](self, work: Callable[[], T]) -> T:
        return await self._seeder.volumes.on_files(self.request.volume, work)

    async def _with_entries(self, unpacked: UnpackedSeed) -> UnpackedSeed:
        if (directories := unpacked.directories) not in self._listed:
            name, work = self.request.volume, partial(list_seed, directories)
            if directories.edits is not None and not unpacked.seed.edits:  # beside the volume
                entries = await self._on_files(partial(work, Progress()))
            else:
                entries = await self._seeder.run(name, work)
            self._listed = {directories: entries}
        return replace(unpacked, entries=self._listed[directories])

    @asynccontextmanager
    async def _unpacked(
        self, seed: Seed, *, skip_untracked: bool = False, is_required: bool = False
    ) -> AsyncIterator[UnpackedSeed]:
        """Yield a seed's unpacked images; the untracked one is optional unless required."""
        async with AsyncExitStack() as stack:
            tracked = untracked = edits = None
            if seed.tracked:
                tracked = await stack.enter_async_context(self._images.unpacked(seed.tracked))
            if seed.edits:
                edits = await stack.enter_async_context(self._images.unpacked(seed.edits))
            is_gone = seed.untracked in self._missing and not is_required
            if seed.untracked and not skip_untracked and not is_gone:
                try:
                    image = self._images.unpacked(seed.untracked)
                    untracked = await stack.enter_async_context(image)
                except FilesMissing as error:
                    self._missing.add(seed.untracked)
                    if is_required:
                        raise RuntimeFailure(self._lost_data()) from error
            if not all(
                path.is_dir() for path in (tracked, untracked, edits) if path is not None
            ):
                raise RuntimeFailure(
                    f"the seed of volume {self.request.volume} is not a directory"
                )
            directories = SeedDirectories(tracked=tracked, untracked=untracked, edits=edits)
            yield UnpackedSeed(seed=seed, directories=directories)

    def _lost_data(self) -> str:
        name, path = self.request.volume, self.request.path
        return (
            f"volume {name} does not have the data of {path}, and no node has the uploaded copy"
            f" any more. Restore a backup with: shoal volume restore {quote(name)} FILE; or run"
            f" shoal deploy in the project's folder to upload {path} again"
        )

    @asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        name = self.request.volume
        async with self._seeder.lock(name):
            self._seeder.downloads[name] = self._images.progress
            try:
                yield
            except OSError as error:
                raise RuntimeFailure(
                    f"cannot copy {self.request.path} to volume {name}: {error.strerror}"
                ) from error
            finally:
                del self._seeder.downloads[name]


def _with_task(
    request: SeedRequest, claimants: list[str], mount_points: frozenset[str], summary: Summary
) -> Summary:
    service = ServiceSeed(request.service_name, request.seed.key)
    if summary.services.get(request.service_id) != service:
        summary = with_service(summary, request.service_id, service, claimants)
    return replace(summary, mount_points=summary.mount_points | mount_points)

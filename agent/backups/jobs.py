"""This node's backups and restores of volumes. Imported with the first of them."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from agent.backups.backup import VolumeBackup
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.dump_loading import DumpLoading
from agent.backups.files import snapshots
from agent.backups.files.saved_versions import saved_postgres_versions
from agent.backups.files.tunnels import RepositoryTunnels
from agent.backups.restore_size import restore_size
from agent.backups.restore_test import RestoreTest
from agent.backups.temporary_service import TemporaryService
from agent.backups.upgrade.conversion import Conversion
from agent.backups.upgrade.files import WAY_TO_ROOM, check_upgradable, compare_room
from agent.backups.upgrade.swap import Swap
from agent.disk.room_guard import room_guard
from agent.engine.engine import Engine
from agent.engine.tasks.task_images import ImagePuller
from agent.engine.volume_replacement import (
    Replace,
    check_no_mounts,
    plain_volume,
    replacement,
    staging_directory,
    travelling_labels,
)
from agent.images.store import ImageStore
from agent.volumes.postgres_versions import postgres_versions
from agent.volumes.records import check_volume
from shoal.common.aio.copy_watch import current_copy, in_watched_thread, part_of, sync_watched
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.backup.restic import Restic
from shoal.common.backup.stored_size import stored_size
from shoal.common.random_values import new_hex_id
from shoal.model.assignment import AssignedTask
from shoal.model.backups.volume_jobs import (
    BackedUp,
    BackupJob,
    DumpLoader,
    RestoreJob,
    RestoreTestJob,
    Servers,
    Staged,
    SwitchJob,
    Tested,
)
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.services import dockerenv
from shoal.model.services.dockerenv import Default
from shoal.model.volumes.room import Fit
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE, FILES_DIRECTORY, DumpFormat

Report = Callable[[str], None]
_SNAPSHOT_ID = re.compile("[0-9a-f]{8,64}")


class VolumeJobs:
    """Runs the jobs, and keeps the staged restores. `images` returns how tasks get images."""

    def __init__(
        self,
        engine: Engine,
        store: ImageStore,
        images: Callable[[], ImagePuller],
        tunnels: RepositoryTunnels,
    ) -> None:
        self._engine = engine
        self._store = store
        self._images = images
        self._tunnels = tunnels
        self._staged: dict[str, Replace] = {}
        self._torn_reads = TornReads()
        self._swapping = asyncio.Lock()
        self._testing = asyncio.Lock()

    async def back_up(self, job: BackupJob, report: Report) -> BackedUp:
        async with self._tunnels.restic(job.access) as restic:
            keeps_services_stopped = job.tags.get("reason") == BEFORE_RESTORE
            ranked = restic.urgent() if keeps_services_stopped else restic
            ranked = ranked.with_small_packs() if job.resumes else ranked
            return await VolumeBackup(self._engine, ranked, job, report, self._torn_reads).run()

    @asynccontextmanager
    async def stage(self, job: RestoreJob, report: Report) -> AsyncIterator[Staged]:
        """Restore a snapshot beside its volume; `swap` can use it during the block."""
        self._check(job)
        check_no_mounts(self._engine, job.volume)
        if job.only_checks:
            yield Staged(id="", postgres_versions=await self._check_snapshot(job))
            return
        async with staging_directory(self._engine) as directory:
            async with self._tunnels.restic(job.access) as restic:
                size = await restore_size(restic.urgent(), job, directory)
                subject = f"the backup of volume {job.volume}"
                async with room_guard(directory, subject, size, way=job.way):
                    warnings = await self._restore(job, restic.urgent(), directory, report)
            await sync_watched(directory)
            if self._engine.volumes.is_replicated(job.volume):
                report("copying the files to both nodes")
            files = directory / FILES_DIRECTORY
            versions: dict[str, str] = {}
            try:
                versions = await in_watched_thread(postgres_versions, files, "")
            except OSError as error:
                warnings += (f"the backup of volume {job.volume} was not checked: {error}",)
            present = (await self._engine.dockerenv.users([job.volume])).get(job.volume)
            warnings += dockerenv.restore_warnings(
                job.volume, present, dockerenv.users_in(job.labels)
            )
            async with (
                replacement(self._engine, job.volume, files, job.labels) as replace,
                self._offered(replace) as name,
            ):
                yield Staged(id=name, warnings=warnings, postgres_versions=versions)

    @asynccontextmanager
    async def stage_switch(self, job: SwitchJob, report: Report) -> AsyncIterator[Staged]:
        """Like `stage`, for the files of another major version. Nothing may use the volume."""
        engine, switch = self._engine, job.switch
        async with self._swapping:  # an earlier leader's swap may still run
            swap = await asyncio.to_thread(Swap, engine, switch)
        if not swap.is_done:
            check_no_mounts(engine, switch.volume)
        servers = (
            None if swap.is_done or switch.source else await self._servers(job, swap.files)
        )
        if job.only_checks:
            doubts: tuple[str, ...] = ()
            if servers is not None:
                room = await in_watched_thread(compare_room, swap.files, switch.volume)
                room.check(WAY_TO_ROOM)
                doubts = (room.text,) if room.fit is Fit.DOUBTFUL else ()
            yield Staged(id="", warnings=doubts)
            return
        await asyncio.to_thread(swap.check)
        async with staging_directory(engine) as directory:
            compared, warnings = "", list[str]()
            if servers is not None:
                conversion = Conversion(
                    engine.execs, self._postgres, switch, servers, directory, report
                )
                subject = f"a second copy of volume {switch.volume}"
                async with room_guard(directory, subject, way=WAY_TO_ROOM):
                    compared, warnings = await conversion.run(swap.files), conversion.warnings
                await sync_watched(directory)
            async with self._offered(partial(swap.run, directory / FILES_DIRECTORY)) as name:
                yield Staged(id=name, compared=compared, warnings=tuple(warnings))

    async def _servers(self, job: SwitchJob, files: Path) -> Servers:
        """Return the servers of an upgrade, once nothing is known to be in its way."""
        if job.servers is None:
            raise InvalidArgument("an upgrade needs both servers", field="Servers")
        await in_watched_thread(check_upgradable, files, job.switch.present)
        for loader in (job.servers.old, job.servers.new):
            await self._postgres(loader).fetch_images(job.switch.volume)
        return job.servers

    def _postgres(self, loader: DumpLoader) -> TemporaryService:
        return self._temporary(loader, DumpFormat.POSTGRES)

    def _temporary(self, loader: DumpLoader, kind: DumpFormat | None) -> TemporaryService:
        images = self._images()
        return TemporaryService(self._engine, self._store, images, loader, kind, lambda _: None)

    @asynccontextmanager
    async def _offered(self, replace: Replace) -> AsyncIterator[str]:
        """Yield the name by which `swap` calls `replace` during the block."""
        copy = current_copy()

        async def replace_for_job() -> None:
            with part_of(copy):
                await replace()

        self._staged[name := new_hex_id()] = replace_for_job
        try:
            yield name
        finally:
            await uninterrupted(self._discard(name))

    async def test_restore(self, job: RestoreTestJob, report: Report) -> Tested:
        """Restore a snapshot into a scratch directory, check it, and delete it."""
        self._check(job.restore)
        # A cancelled test may still be cleaning up.
        async with self._testing, self._tunnels.restic(job.restore.access) as restic:
            test = RestoreTest(self._engine, self._store, self._images(), job, report)
            return await test.run(restic, self._restore)

    async def swap(self, name: str) -> None:
        """Replace a volume's files with staged ones, at most once."""
        async with self._swapping:
            if name not in self._staged:
                raise NotFound("the restored files are no longer on the node: restore again")
            await self._staged[name]()
            del self._staged[name]

    @asynccontextmanager
    async def empty(self, name: str) -> AsyncIterator[Staged]:
        """Delete the files of a plain volume in one step; yield once their room is free."""
        engine = self._engine
        if engine.volumes.is_replicated(name):
            raise Conflict(f"volume {name} is replicated, so deleting its files frees no room")
        labels = await travelling_labels(engine, plain_volume(engine, name))
        async with (
            staging_directory(engine) as nothing,
            replacement(engine, name, nothing, labels) as replace,
        ):
            await replace()
        yield Staged(id="")

    async def _discard(self, name: str) -> None:
        async with self._swapping:  # or the files might be deleted while they are swapped in
            self._staged.pop(name, None)

    def _check(self, job: RestoreJob) -> None:
        check_volume(job.volume, "", {})
        if not _SNAPSHOT_ID.fullmatch(job.snapshot):
            raise InvalidArgument("expected the ID of a snapshot", field="Snapshot")
        if (job.format is None) != (job.loader is None):
            raise InvalidArgument("a dump, and only a dump, needs a loader", field="Loader")
        with suppress(NotFound):  # the swap creates it
            plain_volume(self._engine, job.volume)

    async def _check_snapshot(self, job: RestoreJob) -> dict[str, str]:
        """Fail unless the job can begin; return the PostgreSQL versions of saved files."""
        async with self._tunnels.restic(job.access) as restic:
            await stored_size(restic.urgent(), job.snapshot)
            if job.loader is None:
                return await saved_postgres_versions(restic.urgent(), job.snapshot)
        await self._temporary(job.loader, job.format).fetch_images(job.volume)
        return {}

    async def _restore(
        self, job: RestoreJob, restic: Restic, directory: Path, report: Report
    ) -> tuple[str, ...]:
        if job.format is None or job.loader is None:
            report("restoring files")
            warnings: list[str] = []
            await snapshots.restore_files(
                restic, job.snapshot, directory, size=job.size or None, warn=warnings.append
            )
            return tuple(warnings)
        (target := directory / FILES_DIRECTORY).mkdir()
        images = self._images()
        loading = DumpLoading(self._engine, self._store, images, job.loader, job.format, report)
        loading.has_dockerenv = _will_have_dockerenv(job.loader.task, job.labels)
        return await loading.run(job.volume, restic, job.snapshot, target)


def _will_have_dockerenv(task: AssignedTask, volume_labels: Mapping[str, str]) -> bool:
    """A dump must be loaded to where its service will look for it."""
    if (asked := dockerenv.requested(task.labels)) is not None:
        return asked
    volumes = {"restored": dockerenv.users_in(volume_labels)}
    return dockerenv.decide(task.service_name, Default(task.dockerenv), volumes).has_file

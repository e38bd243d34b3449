"""Turns a dump into the files of a volume, by loading it into a temporary container."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from agent.backups.databases.database import Database
from agent.backups.databases.detection import DATABASES, data_directories, directory_of
from agent.backups.databases.own_files import OWN_FILES, OwnFiles
from agent.backups.databases.postgres import PATRONI_FILE
from agent.backups.files import other_files, snapshots
from agent.backups.scripts import (
    USERS_COMMAND,
    Script,
    ScriptFailed,
    launch_of,
)
from agent.backups.temporary_service import SERVER_WAIT_SECONDS, TemporaryService
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.tasks.task_images import ImagePuller
from agent.images.store import ImageStore
from agent.volumes import archives
from agent.volumes.image_content import is_empty
from shoal.common.aio.copy_watch import counted, in_watched_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.backup.restic import Restic
from shoal.common.error_text import printable
from shoal.model.backups.volume_jobs import DumpLoader
from shoal.model.errors import Conflict, FailedPrecondition
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY, DumpFormat, SnapshotContent

_BEGINNING_BYTES = 4 << 20


class _OtherFiles:
    """The files that were saved beside a dump.

    Attributes:
        outer: the volume's directory, as it can be before the database is created.
        inner: the files that have to be added to the data directory afterwards.
    """

    def __init__(
        self, restic: Restic, content: SnapshotContent, own: OwnFiles, directory: Path
    ) -> None:
        self._restic = restic
        self._directory = directory
        self.content = content
        self.own = own
        self.outer = directory / "restored" / FILES_DIRECTORY
        self.inner = directory / "inner"
        self.warnings = set[str]()

    def has(self, name: str) -> bool:
        return os.path.lexists(self.inner / name)

    async def fetch(self) -> None:
        await uninterrupted(in_watched_thread(other_files.remove, self._directory))
        self.outer.parent.mkdir(parents=True)
        await snapshots.restore_files(
            self._restic, self.content.other_files, self.outer.parent, warn=self.warnings.add
        )
        await uninterrupted(
            in_watched_thread(
                other_files.take_out, self.outer, self.content.directory, self.own, self.inner
            )
        )


class DumpLoading:
    """Loads one dump. `report` is called with each step.

    Attributes:
        has_dockerenv: the service will have `/.dockerenv` on the restored volume.
    """

    def __init__(
        self,
        engine: Engine,
        store: ImageStore,
        images: ImagePuller,
        loader: DumpLoader,
        kind: DumpFormat,
        report: Callable[[str], None],
    ) -> None:
        self._engine = engine
        self._new_service = partial(
            TemporaryService, engine, store, images, loader, kind, report
        )
        self._loader = loader
        self._kind = kind
        self._report = report
        self.has_dockerenv = False
        self._is_started = False
        self._is_repair = False
        self._directory: str | None = None
        self._bypassed = ""
        self._env: Mapping[str, str] = {}
        self._set_aside: list[str] = []

    async def run(
        self, volume: str, restic: Restic, snapshot: str, target: Path
    ) -> tuple[str, ...]:
        """Put the volume's files into the empty directory `target`; return warnings.

        The directory above `target` is used for files that are not yet in their place.
        """
        content = await snapshots.content_of(restic, snapshot)
        content = await snapshots.with_latest_other_files(restic, snapshot, content)
        self._directory = await self._directory_in_use(volume)
        attempt = partial(self._attempt, volume, restic, snapshot, content, target)
        notes = (_standby_warning(self._loader.service),) if content.is_standby else ()
        try:
            return (*await attempt(), *notes)
        except ScriptFailed as error:
            database = None if self._loader.settings.load else DATABASES.get(self._kind)
            if database is None or error.status != database.repairable_status:
                raise
        self._is_started, self._is_repair, self._set_aside = False, True, []
        await uninterrupted(in_watched_thread(other_files.make_empty, target))
        return (*await attempt(), *notes)

    async def _directory_in_use(self, volume: str) -> str | None:
        """Return where the volume has its database now, which may differ from the backup."""
        volumes = self._engine.volumes
        if volume not in volumes or volumes.why_closed(volume):
            return None
        search = partial(data_directories, Path(volumes.get(volume).mountpoint))
        try:
            found = await volumes.on_files(volume, search)
        except OSError:  # a restore also replaces a damaged volume
            return None
        return next((d.path for d in found if d.format is self._kind and d.is_alone), None)

    async def _attempt(
        self, volume: str, restic: Restic, snapshot: str, content: SnapshotContent, target: Path
    ) -> tuple[str, ...]:
        load = partial(self._load, volume, restic, snapshot, content, target)
        if not content.other_files or self._kind not in OWN_FILES:
            return await load()
        own = OWN_FILES[self._kind]
        saved = _OtherFiles(restic, content, own, target.with_name("other-files"))
        self._report("restoring the other files")
        await saved.fetch()
        if self._directory is None and saved.has(PATRONI_FILE):  # Patroni ignores PGDATA
            self._directory = content.directory
        archives.exchange(saved.outer, target)
        try:
            if own.loads_with_settings:
                async with self._started(volume, target):
                    self._is_started = False  # not yet with the backup's settings
                await self._put_back(saved, target, self._fits(saved))
            warnings = await load()
            await self._put_back(saved, target, self._fits(saved))
        except (FailedPrecondition, Conflict) as error:
            if self._is_started:
                raise
            warnings = (
                *await self._load_first(load, saved, target),
                f"the server was set up without the backup's other files, because {error}",
            )
        return (*warnings, *saved.warnings, *map(_set_aside_warning, self._set_aside))

    async def _load_first(
        self, load: Callable[[], Awaitable[tuple[str, ...]]], saved: _OtherFiles, target: Path
    ) -> tuple[str, ...]:
        """Add the other files after the load: they may be of another version or layout."""
        self._set_aside.clear()
        await uninterrupted(in_watched_thread(other_files.make_empty, target))
        warnings = await load()
        await saved.fetch()
        await self._put_back(saved, target, lambda _: False)
        await uninterrupted(in_watched_thread(other_files.merge, saved.outer, target))
        return warnings

    def _fits(self, saved: _OtherFiles) -> Callable[[str], bool]:
        """Settings fit unless the service now asks the image for other ones."""
        changed = {
            file
            for file, name in saved.own.written_from.items()
            if saved.content.variables.get(name, "") != self._env.get(name, "")
        }
        return lambda file: file not in changed

    async def _put_back(
        self, saved: _OtherFiles, target: Path, is_usable: Callable[[str], bool]
    ) -> None:
        def move() -> list[str]:
            data = self._data_directory(target)
            aside = other_files.put_back(saved.inner, data, saved.own, is_usable)
            other_files.make_empty(saved.inner)
            return aside

        self._set_aside += await uninterrupted(in_watched_thread(move))

    @asynccontextmanager
    async def _started(
        self, volume: str, target: Path
    ) -> AsyncIterator[tuple[Container, Database | None]]:
        """Run the service on `target`; a known database accepts connections in the block."""
        service = self._new_service()
        service.directory, service.bypassed = self._directory, self._bypassed
        service.has_dockerenv = self.has_dockerenv
        async with service.running(volume, target) as container:
            launch = launch_of(container)
            self._env = launch.env
            if (database := service.database) is not None:
                env = {**database.script_env(launch), "SHOAL_WAIT": str(SERVER_WAIT_SECONDS)}
                title = f"the start of a temporary {self._loader.service}"
                await Script(
                    self._engine.execs, container, title, database.script(""), env
                ).run()
            self._is_started = True
            self._bypassed = service.bypassed
            yield container, database

    async def _load(
        self, volume: str, restic: Restic, snapshot: str, content: SnapshotContent, target: Path
    ) -> tuple[str, ...]:
        async with (
            self._started(volume, target) as (container, database),
            restic.output("dump", snapshot, f"/{self._kind.file_name}") as dump,
        ):
            self._report("loading the dump")
            beginning = await _beginning(dump)
            script = self._script(container, database, beginning, content.image)
            await script.write(counted(_joined(beginning, dump)))
        await asyncio.to_thread(self._data_directory, target)
        return tuple(filter(None, (self._bypassed, *script.warnings)))

    def _script(
        self, container: Container, database: Database | None, beginning: bytes, image: str
    ) -> Script:
        command = self._loader.settings.load
        text = USERS_COMMAND
        env: Mapping[str, str] = {"SHOAL_COMMAND": command}
        if database is not None:
            env = {
                **env,
                **database.script_env(launch_of(container)),
                **database.dump_env(beginning),
                "SHOAL_REPAIR": "1" if self._is_repair else "",
                "SHOAL_WAIT": str(SERVER_WAIT_SECONDS),
            }
            text = (
                database.script_after_start(text) if command else database.script(database.load)
            )
        title = f"loading the dump into a temporary {self._loader.service}"
        if image and image != (current := container.record.config.image):
            title = f"{title} (image {current}; the dump was made by {printable(image)})"
        return Script(self._engine.execs, container, title, text, env)

    def _data_directory(self, files: Path) -> Path:
        """Return where the database is; refuse to replace a volume with files that lack it."""
        if self._kind is DumpFormat.CUSTOM and not is_empty(files):
            return files
        if self._kind in DATABASES and (found := directory_of(files, self._kind)):
            return files / found.path
        raise FailedPrecondition(
            f"service {self._loader.service} does not keep its data in the volume at"
            f" {self._loader.path}, so the dump was not restored"
        )


def _standby_warning(service: str) -> str:
    return (
        f"{service} was a standby, and its restored database follows no primary: to copy the"
        " primary again, give the service a volume with a new name"
    )


def _set_aside_warning(name: str) -> str:
    return (
        f"the backup's {name} does not fit the service as it is now, and is not in use: compare"
        f" {name}{other_files.SET_ASIDE} in the data directory with the new file"
    )


async def _beginning(dump: AsyncIterator[bytes]) -> bytes:
    chunks, size = [], 0
    while size < _BEGINNING_BYTES and (chunk := await anext(dump, b"")):
        chunks.append(chunk)
        size += len(chunk)
    return b"".join(chunks)


async def _joined(beginning: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield beginning
    async for chunk in rest:
        yield chunk

"""Turns a dump into the files of a volume, by loading it into a temporary container."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path

from agent.engine.backups.scripts import (
    USERS_COMMAND,
    Script,
    launch_of,
)
from agent.engine.backups.temporary_service import SERVER_WAIT_SECONDS, TemporaryService
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.task_images import ImagePuller
from agent.images.store import ImageStore
from agent.volumes.backups.databases.detection import data_directories
from agent.volumes.image_content import is_empty
from shoal.model.errors import FailedPrecondition
from shoal.model.volume_jobs import DumpLoader
from shoal.model.volumes.snapshot_content import DumpFormat

_BEGINNING_BYTES = 4 << 20


class DumpLoading:
    """Loads one dump. `report` is called with each step."""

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
        self._service = TemporaryService(engine, store, images, loader, kind, report)
        self._loader = loader
        self._kind = kind
        self._report = report

    async def run(
        self, volume: str, dump: AsyncIterator[bytes], target: Path
    ) -> tuple[str, ...]:
        """Put the database's files into the empty directory `target`; return warnings."""
        async with self._service.running(volume, target) as container:
            self._report("loading the dump")
            beginning = await _beginning(dump)
            script = self._script(container, beginning)
            await script.write(_joined(beginning, dump))
        await asyncio.to_thread(self._check_written, target)
        return script.warnings

    def _script(self, container: Container, beginning: bytes) -> Script:
        database, command = self._service.database, self._loader.settings.load
        text = USERS_COMMAND
        env: Mapping[str, str] = {"SHOAL_COMMAND": command}
        if database is not None:
            env = {
                **env,
                **database.script_env(launch_of(container)),
                **database.dump_env(beginning),
                "SHOAL_WAIT": str(SERVER_WAIT_SECONDS),
            }
            text = (
                database.script_after_start(text) if command else database.script(database.load)
            )
        title = f"loading the dump into a temporary {self._loader.service}"
        return Script(self._engine.execs, container, title, text, env)

    def _check_written(self, files: Path) -> None:
        """Refuse to replace a volume with files that lack the database."""
        kinds = {found.format for found in data_directories(files)}
        if is_empty(files) or self._kind not in (*kinds, DumpFormat.CUSTOM):
            raise FailedPrecondition(
                f"service {self._loader.service} does not keep its data in the volume at"
                f" {self._loader.path}, so the dump was not restored"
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

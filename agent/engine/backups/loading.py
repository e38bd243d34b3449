"""Turns a dump into the files of a volume, by loading it into a temporary container."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.disk.secrets_and_configs import SecretsAndConfigs
from agent.engine import image_defaults
from agent.engine.backups.guards import guarded
from agent.engine.backups.leftovers import RESTORE_LABEL, remove_loader, secrets_directory
from agent.engine.backups.loading_container import is_init_script, loading_request, with_env
from agent.engine.backups.scripts import (
    USERS_COMMAND,
    Script,
    last_lines,
    launch_of,
    variables,
)
from agent.engine.container import Container
from agent.engine.container_create import config_of, config_of_image
from agent.engine.controller import mount_of_file
from agent.engine.engine import Engine
from agent.engine.records import MountPoint
from agent.engine.task_images import ImagePuller, TaskImages
from agent.engine.task_seeds import TaskSeeds
from agent.engine.task_to_container import with_own_sockets
from agent.images.store import ImageStore
from agent.logs.query import LogQuery
from agent.volumes import archives
from agent.volumes.backups.databases.database import Database, Launch
from agent.volumes.backups.databases.detection import DATABASES, data_directories
from agent.volumes.image_content import is_empty
from agent.volumes.records import Volume
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.random_values import new_hex_id
from shoal.model.assignment import Assignments
from shoal.model.container import ContainerCreate, HealthConfig
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.formats.registry_auth import decode_auth
from shoal.model.volume_jobs import DumpLoader
from shoal.model.volumes.snapshot_content import DumpFormat

_SERVER_WAIT_SECONDS = 600
_STOP_SECONDS = 120
_EXIT_SECONDS = 1
_BEGINNING_BYTES = 4 << 20
_LOG_LINES = 20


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
        self._store = store
        self._images = TaskImages(images, lambda: decode_auth(loader.task.registry_auth))
        self._loader = replace(loader, task=with_own_sockets(loader.task, engine.run_directory))
        self._kind = kind
        self._report = report
        self._id = new_hex_id()[:12]
        self._database: Database | None = DATABASES.get(kind)

    async def run(
        self, volume: str, dump: AsyncIterator[bytes], target: Path
    ) -> tuple[str, ...]:
        """Put the database's files into the empty directory `target`; return warnings."""
        staged = self._engine.volumes.ensure(claimed_by=self._id)
        try:
            container = await self._start(volume, staged)
            warnings = await self._load(container, dump)
            self._report(f"stopping the temporary {self._loader.service}")
            seconds = None if self._database is None else _STOP_SECONDS
            await self._engine.lifecycle.stop(container, seconds)
            await asyncio.to_thread(self._check_written, Path(staged.mountpoint))
            archives.exchange(Path(staged.mountpoint), target)
        finally:
            await uninterrupted(self._clean_up(staged))
        return warnings

    async def _clean_up(self, staged: Volume) -> None:
        self._engine.volumes.release(self._id)
        await remove_loader(self._engine, self._id)
        with suppress(NotFound):  # it went with the container
            await asyncio.to_thread(self._engine.volumes.remove, staged.name)

    async def _start(self, volume: str, staged: Volume) -> Container:
        self._report(f"starting a temporary {self._loader.service}")
        mounts = self._loader.task.container.mounts
        host_files = await asyncio.to_thread(
            lambda: {
                m.source for m in mounts if m.type == "bind" and not os.path.isdir(m.source)
            }
        )
        request = loading_request(self._loader, volume, staged.name, host_files)
        await self._images.fetch(request)
        seeds = self._seeds(request, staged)
        await seeds.fetch()
        created, _ = await self._engine.create(
            self._adapted(request),
            f"{self._loader.task.service_name}.restore.{self._id}",
            labels={RESTORE_LABEL: self._id},
            files=await self._provide_files(),
        )
        container = self._engine.find(created)
        await seeds.prepare(container)
        await seeds.apply(container)
        await self._engine.lifecycle.start(container)
        return container

    def _seeds(self, request: ContainerCreate, staged: Volume) -> TaskSeeds:
        """Return the project's files in the service's other volumes, which may be new here."""
        mounts, task = request.host_config.mounts, self._loader.task
        for mount in mounts:
            if mount.source == staged.name and mount.volume_options:
                Path(staged.mountpoint, mount.volume_options.subpath).mkdir(
                    parents=True, exist_ok=True
                )
        container = replace(task.container, mounts=mounts)
        return TaskSeeds(self._engine, self._images, replace(task, container=container))

    def _adapted(self, request: ContainerCreate) -> ContainerCreate:
        """Apply what the image's database needs. Only another image keeps its health check."""
        image = config_of_image(self._store.find(request.image))
        config = image_defaults.merge(config_of(request), image)
        launch = Launch(variables(config.env or ()), image_defaults.command_line(config))
        known = (d for d in DATABASES.values() if d.is_its_image(request.image, launch.env))
        self._database = self._database or next(known, None)
        if self._database is None:
            return request
        launch = self._database.for_loading(launch, new_hex_id())
        return replace(
            with_env(request, launch.env),
            entrypoint=tuple(launch.command),
            cmd=None,
            healthcheck=HealthConfig(test=("NONE",)),
        )

    async def _provide_files(self) -> list[MountPoint]:
        files = SecretsAndConfigs(secrets_directory(self._engine, self._id))
        files.update(
            Assignments(
                secrets={payload.id: payload for payload in self._loader.secrets},
                configs={payload.id: payload for payload in self._loader.configs},
            )
        )
        provided = await uninterrupted(files.provide(self._loader.task))
        return [mount_of_file(file) for file in provided if not is_init_script(file.target)]

    async def _load(self, container: Container, dump: AsyncIterator[bytes]) -> tuple[str, ...]:
        try:
            async with guarded(partial(self._check_running, container)):
                await self._wait_until_healthy(container)
                self._report("loading the dump")
                beginning = await _beginning(dump)
                script = self._script(container, beginning)
                await script.write(_joined(beginning, dump))
        except (FailedPrecondition, Conflict):
            await self._wait_if_exiting(container)
            await self._check_running(container)  # then its log has the cause
            raise
        return script.warnings

    def _script(self, container: Container, beginning: bytes) -> Script:
        database, command = self._database, self._loader.settings.load
        text = USERS_COMMAND
        env: Mapping[str, str] = {"SHOAL_COMMAND": command}
        if database is not None:
            env = {
                **env,
                **database.script_env(launch_of(container)),
                **database.dump_env(beginning),
                "SHOAL_WAIT": str(_SERVER_WAIT_SECONDS),
            }
            text = (
                database.script_after_start(text) if command else database.script(database.load)
            )
        title = f"loading the dump into a temporary {self._loader.service}"
        return Script(self._engine.execs, container, title, text, env)

    async def _wait_until_healthy(self, container: Container) -> None:
        while (health := container.health) is not None and health.status != "healthy":
            if health.status == "unhealthy":
                raise FailedPrecondition(
                    f"the temporary {self._loader.service}, which has no network, is unhealthy:"
                    f" {await self._last_output(container)}"
                )
            await container.next_change()

    async def _wait_if_exiting(self, container: Container) -> None:
        """Let the engine notice an exit of the container, which ends its script first."""
        await asyncio.sleep(_EXIT_SECONDS)
        with suppress(Conflict, NotFound):
            if await self._engine.runtime.pids(container.id):
                return
        await self._engine.wait(container.id)

    async def _check_running(self, container: Container) -> None:
        if not (state := container.state).running:
            cause = "out of memory" if state.oom_killed else await self._last_output(container)
            raise FailedPrecondition(
                f"the temporary {self._loader.service} that loads the dump exited with"
                f" {state.exit_code}: {cause}".removesuffix(": ")
            )

    async def _last_output(self, container: Container) -> str:
        lines = self._engine.logs.lines(
            container.directory, LogQuery(tail=_LOG_LINES), asyncio.Event()
        )
        async with aclosing(lines):
            output = b"".join([line.data async for line in lines])
        return last_lines(output.decode(errors="replace"), launch_of(container).env)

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

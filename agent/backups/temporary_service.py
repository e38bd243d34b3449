"""A temporary container of a service, without a network, on files that are being restored."""

import asyncio
import os
import posixpath
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.backups.databases import wrappers
from agent.backups.databases.database import NOT_READY, Database, Launch
from agent.backups.databases.detection import DATABASES, data_directories
from agent.backups.guards import guarded
from agent.backups.leftovers import RESTORE_LABEL, remove_loader, secrets_directory
from agent.backups.loading_container import (
    covers_of_init_scripts,
    is_init_script,
    loading_request,
    with_env,
)
from agent.backups.scripts import (
    Script,
    ScriptFailed,
    last_lines,
    launch_of,
    variables,
)
from agent.backups.server_start import Delay, starts_server, wait_for_unknown_server
from agent.disk.secrets_and_configs import SecretsAndConfigs
from agent.engine.container import Container
from agent.engine.creation import image_defaults
from agent.engine.creation.container_create import Extras, config_of, config_of_image
from agent.engine.engine import Engine
from agent.engine.records import MountPoint
from agent.engine.tasks.controller import mount_of_file
from agent.engine.tasks.task_images import ImagePuller, TaskImages
from agent.engine.tasks.task_seeds import TaskSeeds
from agent.engine.tasks.task_to_container import with_own_sockets
from agent.images.store import ImageStore
from agent.logs.query import LogQuery
from agent.task_delays import mount_deadline
from agent.volumes import archives
from agent.volumes.records import Volume
from shoal.common.aio.copy_watch import in_watched_thread, unmeasured
from shoal.common.aio.dedicated_thread import Lookups
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.random_values import new_hex_id
from shoal.model.assignment import Assignments
from shoal.model.backups.volume_jobs import DumpLoader
from shoal.model.container import ContainerCreate, HealthConfig, Mount
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.formats.registry_auth import decode_auth
from shoal.model.volumes.snapshot_content import DumpFormat

SERVER_WAIT_SECONDS = 600
_STOP_SECONDS = 120
_EXIT_SECONDS = 1
_LOG_LINES = 20
_QUICK_CHECK = HealthConfig(interval=10**9, start_interval=10**9, retries=60)
_host_paths = Lookups[bool](16)


async def host_files_of(loader: DumpLoader) -> set[str]:
    """Return the sources of the service's binds that are not directories.

    Raises:
        Unavailable: one of them is on a share that does not respond.
    """
    files = set()
    for path in (m.source for m in loader.task.container.mounts if m.type == "bind"):
        async with mount_deadline([path]):
            if not await _host_paths.ask(path, partial(os.path.isdir, path)):
                files.add(path)
    return files


class TemporaryService:
    """Runs once. `report` is called with each step.

    Attributes:
        database: that of `kind`, or else of the image, once the container has started.
        checks_health: a database has to pass its health check too, within about a minute.
        directory: where in the volume a server without its supervisor creates a database;
            None leaves that to the image.
        bypassed: why the server runs without the service's command, if it does. Set it
            beforehand to skip the attempt with that command.
        has_dockerenv: the container gets `/.dockerenv`.
    """

    def __init__(
        self,
        engine: Engine,
        store: ImageStore,
        images: ImagePuller,
        loader: DumpLoader,
        kind: DumpFormat | None,
        report: Callable[[str], None],
    ) -> None:
        self._engine = engine
        self._store = store
        self._images = TaskImages(
            images, loader.task, lambda: decode_auth(loader.task.registry_auth)
        )
        self._loader = replace(loader, task=with_own_sockets(loader.task, engine.run_directory))
        self._report = report
        self._kind = kind
        self._id = new_hex_id()[:12]
        self._volumes: list[Volume] = []
        self.database: Database | None = DATABASES.get(kind) if kind else None
        self.checks_health = False
        self.directory: str | None = None
        self.bypassed = ""
        self.has_dockerenv = False

    @asynccontextmanager
    async def running(self, volume: str, files: Path) -> AsyncIterator[Container]:
        """Run the service with the directory `files` in place of `volume`, and then stop it.

        After an error, `files` is empty.
        """
        staged = self._new_volume()
        try:
            archives.exchange(Path(staged.mountpoint), files)
            with unmeasured():  # the pull and the start have their own limits
                container = await self._start_server(volume, staged)
            try:
                async with guarded(partial(self._check_running, container)):
                    with unmeasured():
                        await self._wait_until_healthy(container)
                    yield container
            except (FailedPrecondition, Conflict, NotFound) as error:
                await self._wait_if_exiting(container)
                await self._check_running(container)  # then its log has the cause
                if container.state.oom_killed:  # one of the server's processes
                    raise FailedPrecondition(f"{error} (out of memory)") from error
                if isinstance(error, ScriptFailed) and error.status == NOT_READY:
                    raise FailedPrecondition(
                        f"{error}. The container has no network; its last output:"
                        f" {await self._last_output(container) or 'none'}"
                    ) from error
                raise
            self._report(f"stopping the temporary {self._loader.service}")
            seconds = None if self.database is None else _STOP_SECONDS
            with unmeasured():
                await self._engine.lifecycle.stop(container, seconds)
            archives.exchange(Path(staged.mountpoint), files)
        finally:
            await uninterrupted(self._clean_up())

    async def fetch_images(self, volume: str) -> None:
        with unmeasured():
            await self._images.fetch(loading_request(self._loader, volume, volume, ()))

    def _new_volume(self) -> Volume:
        self._volumes.append(self._engine.volumes.ensure(claimed_by=self._id))
        return self._volumes[-1]

    async def _clean_up(self) -> None:
        self._engine.volumes.release(self._id)
        await remove_loader(self._engine, self._id)
        for volume in self._volumes:
            with suppress(NotFound):  # it went with the container
                await in_watched_thread(self._engine.volumes.remove, volume.name)

    async def _start_server(self, volume: str, staged: Volume) -> Container:
        """Start the service's command, or only the server if that command starts none."""
        self._report(f"starting a temporary {self._loader.service}")
        container = await self._start(volume, staged)
        on_delay = partial(self._report_delay, container)
        is_unknown = self._kind is DumpFormat.CUSTOM and self.database is None
        if is_unknown and container.health is None:
            await wait_for_unknown_server(self._engine, container, on_delay)
        if self.database is None or self.bypassed:
            return container
        if await starts_server(self._engine, container, on_delay):
            return container
        # Before an upgrade's swap, an exit may mean that the command does not fit the version.
        has_failed = self.checks_health and not container.state.running
        if has_failed or not self.database.is_supervised(launch_of(container)):
            return container
        if await self._lacks(container, self.database.entrypoint):
            return container  # its command may only be slow
        name, service = self.database.name, self._loader.service
        self.bypassed = (
            f"{name} ran without the command of service {service}, which started no server"
            f" without a network (last output: {await self._last_output(container) or 'none'})"
        )
        self._report(Delay(f"starting {name} without the command of service {service}"))
        await remove_loader(self._engine, self._id)
        return await self._start(volume, staged)

    async def _lacks(self, container: Container, program: str) -> bool:
        """Whether a running container lacks a program; False once it has exited."""
        title, text = f"the search for {program}", f"command -v {program} >/dev/null"
        try:
            await Script(self._engine.execs, container, title, text, {}).run()
        except FailedPrecondition, Conflict, NotFound:
            return container.state.running
        return False

    async def _report_delay(self, container: Container) -> None:
        step = f"waiting for the server in a temporary {self._loader.service} without a network"
        output = await self._last_output(container)
        self._report(Delay(f"{step}: {output}".removesuffix(": ")))

    async def _data_path(self, request: ContainerCreate, staged: Volume) -> str:
        """Return where the container sees the volume's database, or else `directory`."""
        found = await asyncio.to_thread(data_directories, Path(staged.mountpoint))
        paths = (d.path for d in found if DATABASES[d.format] is self.database)
        if (directory := next(paths, self.directory)) is None:
            return ""
        mounts, path = request.host_config.mounts, self._loader.path
        options = next(m.volume_options for m in mounts if m.target.rstrip("/") == path)
        subpath = options.subpath if options else ""
        relative = posixpath.relpath(f"/{directory}", f"/{subpath}")
        return posixpath.normpath(f"{path}/{relative}")

    async def _start(self, volume: str, staged: Volume) -> Container:
        host_files = await host_files_of(self._loader)
        request = loading_request(self._loader, volume, staged.name, host_files)
        await self._images.fetch(request)
        seeds = self._seeds(request, staged)
        await seeds.fetch()
        data = await self._data_path(request, staged) if self.bypassed else ""
        created, _ = await self._engine.create(
            self._adapted(request, data),
            f"{self._loader.task.service_name}.restore.{self._id}",
            labels={RESTORE_LABEL: self._id},
            files=await self._provide_files(),
            extras=Extras(dockerenv=self.has_dockerenv),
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

    def _adapted(self, request: ContainerCreate, data: str) -> ContainerCreate:
        """Apply what the image's database needs. Only another image keeps its health check."""
        image = config_of_image(self._store.find(request.image))
        config = image_defaults.merge(config_of(request), image)
        launch = Launch(variables(config.env or ()), image_defaults.command_line(config))
        known = (d for d in DATABASES.values() if d.is_its_image(request.image, launch.env))
        self.database = self.database or next(known, None)
        if self.database is None:
            return request
        launch = self.database.for_loading(launch, new_hex_id())
        if self.bypassed:
            launch = self.database.without_supervisor(launch, data)
            request = replace(request, stop_signal="SIGINT")
        mounts = (*request.host_config.mounts, *covers_of_init_scripts(launch.env))
        if self.database.stand_alone:
            launch, scripts = wrappers.wrapped(self.database, launch), self._new_volume()
            wrappers.write_wrappers(self.database, Path(scripts.mountpoint))
            mount = Mount(type="volume", source=scripts.name, target=wrappers.DIRECTORY)
            mounts = (*mounts, replace(mount, read_only=True))
        health = HealthConfig(test=("NONE",))
        if self.checks_health and config.healthcheck is not None and not self.bypassed:
            health = replace(
                _QUICK_CHECK, test=config.healthcheck.test, timeout=config.healthcheck.timeout
            )
        return replace(
            with_env(request, launch.env),
            host_config=replace(request.host_config, mounts=mounts),
            entrypoint=tuple(launch.command),
            cmd=None,
            healthcheck=health,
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
            cause = "; ".join(filter(None, (cause, self.bypassed)))
            raise FailedPrecondition(
                f"the temporary {self._loader.service} exited with"
                f" {state.exit_code}: {cause}".removesuffix(": ")
            )

    async def _last_output(self, container: Container) -> str:
        lines = self._engine.logs.lines(
            container.directory, LogQuery(tail=_LOG_LINES), asyncio.Event()
        )
        async with aclosing(lines):
            output = b"".join([line.data async for line in lines])
        return last_lines(output.decode(errors="replace"), launch_of(container).env)

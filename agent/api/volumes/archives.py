"""Handles `/shoal/v1/volume`: backs up and restores volumes, locally or on `?node=`."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path

import msgspec
import structlog
from aiohttp import web

from agent.api.cluster import WORKER, ClusterGateway
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.replaced_files import keeping_replaced
from agent.disk.room_guard import room_guard
from agent.disk.tree_sizes import copy_size
from agent.engine.engine import Engine
from agent.engine.files.volume_use import check_no_copy
from agent.engine.volume_replacement import (
    check_no_mounts,
    check_unused,
    files_to_read,
    plain_volume,
    replacement,
    running_users,
    staging_directory,
    travelling_labels,
)
from agent.volumes import archives
from agent.volumes.child_calls import answering
from agent.volumes.image_content import is_empty
from agent.volumes.moving.partial_copies import PartialCopies
from agent.volumes.records import check_volume
from shoal.common.aio.copy_watch import counted, replacing_data
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.router import Handler, Router, handlers_of, handles
from shoal.common.linux.disk_space import room_of
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_transfer import VolumeUse, VolumeUser
from shoal.model.apps.files.project_binds import SeedState
from shoal.model.errors import (
    ClusterError,
    Conflict,
    FailedPrecondition,
    NotFound,
    ResourceExhausted,
    not_a_manager,
)
from shoal.model.services.dockerenv import VolumeUsers, with_users
from shoal.model.volumes.copy_progress import CopyKind

_SERVICE = "com.docker.swarm.service.name"

_log = structlog.get_logger(__name__)


class VolumeArchiveHandlers:
    """Handlers for `shoal volume`."""

    def __init__(self, engine: Engine, cluster: ClusterGateway) -> None:
        self._engine = engine
        self._volumes = engine.volumes
        self._cluster = cluster
        self._torn_reads = TornReads()

    def add_routes(self, router: Router) -> None:
        for route, handler in handlers_of(self):
            is_of_one = route is not shoal_routes.VOLUME_DOCKERENV
            router.bind(route, partial(self._on_its_node, handler) if is_of_one else handler)

    async def _on_its_node(self, handler: Handler, call: Call) -> web.StreamResponse:
        check_volume(call.text("name"), "", {})
        if call.text("node") and HOP not in call.request.headers:
            return await self._cluster.forward(call, not_a_manager(WORKER))
        return await handler(call)

    @handles(shoal_routes.VOLUME_STATUS)
    async def use(self, call: Call) -> web.StreamResponse:
        use = await self._use(name := call.text("name"))
        size = None
        if call.flag("measure") and use.exists:
            async with self._engine.replicated.using(name):
                files = Path(plain_volume(self._engine, name).mountpoint)
                size = await self._volumes.on_files(name, partial(copy_size, files))
        room = await asyncio.to_thread(room_of, self._volumes.directory)
        copy = PartialCopies(self._volumes.directory).path_of(name)
        moved = None
        if call.flag("measure") and await asyncio.to_thread(copy.exists):
            moved = await asyncio.to_thread(copy_size, copy)
        return call.json(msgspec.structs.replace(use, room=room, size=size, partial_copy=moved))

    @handles(shoal_routes.VOLUME_DOCKERENV)
    async def dockerenv_users(self, call: Call) -> web.StreamResponse:
        users = await self._engine.dockerenv.users(call.texts("name"))
        paths = self._engine.dockerenv.paths.of(call.texts("path"))
        return call.json(VolumeUsers(volumes={**users, **paths}))

    @handles(shoal_routes.VOLUME_SEED_STATE)
    async def seed_state(self, call: Call) -> web.StreamResponse:
        try:
            volume = plain_volume(self._engine, call.text("name"))
        except NotFound:
            return call.json(SeedState())
        except FailedPrecondition:  # it is never seeded
            return call.json(SeedState(exists=True, is_written=True))
        seeder = self._engine.seeder
        check = partial(seeder.state, with_files=call.flag("files"))
        read = seeder.recorded_state if call.flag("recorded") else check
        async with self._querying(volume.name):
            return call.json(await read(volume))

    @asynccontextmanager
    async def _querying(self, name: str) -> AsyncIterator[None]:
        deadline = answering(name) if self._volumes.is_replicated(name) else nullcontext()
        async with self._engine.replicated.using(name), deadline:
            yield

    @handles(shoal_routes.VOLUME_BACKUP)
    async def read(self, call: Call) -> web.StreamResponse:
        await import_in_thread("agent.backups.consistency.archive_view")
        from agent.backups.consistency.archive_view import archive_view

        volume = plain_volume(self._engine, call.text("name"))
        reader = f"a copy ({id(call):x})"
        self._volumes.claim(volume.name, reader)
        stream = None
        try:
            users = await self._engine.dockerenv.users([volume.name], skips_closed=False)
            async with (
                self._engine.copies.running(CopyKind.EXPORT, volume=volume.name),
                files_to_read(self._engine, volume.name) as files,
                archive_view(
                    self._engine, volume.name, self._torn_reads, is_member=call.flag("member")
                ) as (view, note),
            ):
                stream = await call.stream("application/gzip")
                await archives.pack(files, stream.write, users[volume.name], view, note)
        except ClusterError as error:
            if stream is None:
                raise
            _log.warning("volume not read", volume=volume.name, reason=str(error))
            # Abort the response, or the client would keep an incomplete archive.
            if call.request.transport is not None:
                call.request.transport.abort()
            raise ConnectionResetError(str(error)) from error
        finally:
            self._volumes.release(reader)
        return stream.response

    @handles(shoal_routes.VOLUME_RESTORE)
    async def replace(self, call: Call) -> web.StreamResponse:
        """Replace a volume's files atomically, creating it with `?label=` if needed.

        With `?keep=`, its former files become a new volume of that name, if there is room.
        """
        name, keep = call.text("name"), call.text("keep")
        if keep:
            check_volume(keep, "", {})
            if keep == name or (await self._use(keep)).exists:
                raise Conflict(f"volume {keep} exists: choose another name for the old files")
        labels = {
            key: value
            for key, _, value in (label.partition("=") for label in call.texts("label"))
        }
        await self.check_replaceable(call)
        try:
            async with (
                self._engine.copies.running(CopyKind.IMPORT, volume=name),
                staging_directory(self._engine) as staged,
            ):
                async with room_guard(staged, f"a copy of volume {name}"):
                    users = await archives.unpack(counted(call.chunks(1 << 18)), staged)
                labels = with_users({}, users) | labels
                check = partial(self.check_replaceable, call)
                async with (
                    keeping_replaced(self._engine, name, staged, keep),
                    replacement(self._engine, name, staged, labels, check) as replace,
                ):
                    with replacing_data():
                        await replace()
        except ResourceExhausted:
            async for _ in call.chunks(1 << 18):  # the sender reads the error only at its end
                continue
            raise
        return call.empty()

    @handles(shoal_routes.VOLUME_USE)
    async def unmark(self, call: Call) -> web.StreamResponse:
        await asyncio.to_thread(
            self._volumes.unmark, plain_volume(self._engine, call.text("name")).name
        )
        return call.empty()

    @handles(shoal_routes.VOLUME_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        """Remove a volume and its stopped task containers, even if a service claims it.

        With `?keep=1`, its files become the partial copy of a move.
        """
        name, users_of = call.text("name"), self._engine.users_of
        of_plugin = self._engine.plugins.records.get(name)
        copies = PartialCopies(self._volumes.directory)
        if await asyncio.to_thread(copies.discard, name) and not (await self._use(name)).exists:
            return call.empty()
        if of_plugin is None:
            self._volumes.get(name)
            self._volumes.check_not_replicated(name)
        containers = [self._engine.find(container) for container in users_of(name)]
        check_no_copy(containers, name)
        for container in containers:
            record = container.record
            if not record.owner:
                raise Conflict(f"container {record.name} uses volume {name}: remove it first")
            if container.state.running:
                raise Conflict(
                    f"service {record.config.labels.get(_SERVICE)} runs with volume {name}:"
                    " scale it to 0 or remove it, and wait until its task has stopped"
                )
        for container in containers:
            await self._engine.lifecycle.ensure_removed(container)
        if call.flag("keep"):
            files = Path(plain_volume(self._engine, name).mountpoint)
            check_unused(self._engine, name)
            await asyncio.to_thread(copies.take_back, name, files)
        if of_plugin is not None:
            plugins = self._engine.plugins.volumes
            await plugins.remove(of_plugin, users_of, force=False, if_claimed=True)
        else:
            await asyncio.to_thread(self._volumes.remove, name, users_of, if_claimed=True)
        driver = of_plugin.driver if of_plugin is not None else "local"
        self._engine.events.publish("volume", "destroy", name, {"driver": driver})
        return call.empty()

    async def check_replaceable(self, call: Call) -> None:
        use = await self._use(name := call.text("name"))
        check_unused(self._engine, name)
        check_no_mounts(self._engine, name)
        if use.has_files and not call.flag("force"):
            raise Conflict(f"volume {name} has files: add --force to replace them")

    async def _use(self, name: str) -> VolumeUse:
        try:
            volume = plain_volume(self._engine, name)
        except NotFound:
            return VolumeUse()
        async with self._querying(name):
            files = Path(volume.mountpoint)
            has_files = not await self._volumes.on_files(name, partial(is_empty, files))
            labels = await travelling_labels(self._engine, volume)
            # For a replicated volume, this is the mount point: a lookup in it could stall.
            disk = await asyncio.to_thread(
                shutil.disk_usage, self._volumes.mount_of(name) or files
            )
        users = tuple(
            VolumeUser(
                id=container.id,
                name=container.record.name.lstrip("/"),
                service=container.record.config.labels.get(_SERVICE, ""),
            )
            for container in running_users(self._engine, name)
        )
        torn_read = self._torn_reads.of(files)
        return VolumeUse(
            torn=torn_read.reason if torn_read else "",
            may_repeat=torn_read is not None and torn_read.may_repeat,
            exists=True,
            has_files=has_files,
            labels=labels,
            users=users,
            disk_used=disk.used,
            is_replicated=self._volumes.is_replicated(name),
        )

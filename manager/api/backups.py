"""Backups of the cluster: HTTP handlers over `manager.backup`."""

from collections.abc import Callable

from aiohttp import web

from manager.api.backend import Backend
from manager.api.leader_relay import relay_to_leader
from manager.backup import schedule
from manager.backup.backups import Backups
from manager.backup.status import backup_status, begun_backup, replacing
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api import shoal_routes
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backup import MANUAL, Credentials, LastBackup, ScheduleRequest
from shoal.model.changes import Group
from shoal.model.errors import Unimplemented
from shoal.model.volume_backups import VolumeSchedule


class BackupHandlers:
    """Handlers for backups and their schedule. They never return a passphrase or S3 key."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        self._now = backend.clock.now

    @property
    def _backups(self) -> Backups:
        if self._backend.backups is None:
            raise Unimplemented("this manager has no store to back up")
        return self._backend.backups

    @handles(shoal_routes.BACKUP_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(backup_status(self._memory, self._now()))

    @handles(shoal_routes.BACKUP_CREATE)
    async def take(self, call: Call) -> web.StreamResponse:
        credentials = await call.body(Credentials)
        schedule.check_passphrase(credentials)
        await self._backend.read(call)
        record = begun_backup(self._memory, MANUAL, self._now())
        chunks = [chunk async for chunk in self._backups.content(credentials.passphrase)]

        def taken() -> Group:
            before = self._memory.keyed(LastBackup, MANUAL)
            return Group((replacing(before, record),), "backup taken")

        await self._write(taken)  # first, so that the keys never leave without an audit entry
        stream = await call.stream("application/octet-stream", length=sum(map(len, chunks)))
        for chunk in chunks:
            await stream.write(chunk)
        return stream.response

    @handles(shoal_routes.BACKUP_VERIFY, stream=True)
    async def verify(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.writer.record("backup", "verify", "")
        return call.json(await self._backups.verify(call.chunks(1 << 16), self._memory))

    @handles(shoal_routes.BACKUP_SCHEDULE)
    async def set_schedule(self, call: Call) -> web.StreamResponse:
        await import_in_thread("shoal.common.backup.s3")  # checks the destination
        request, sealer = await call.body(ScheduleRequest), self._backend.operations.sealer

        def decide() -> Group:
            return schedule.set_schedule(self._memory, request, sealer, self._now())

        await self._backend.read(call)
        if not self._memory.all_keyed(VolumeSchedule):
            await self._write(decide)
            return await self.status(call)
        decide()  # refuses a bad request before the repositories are touched
        if (relayed := await relay_to_leader(self._backend, call, request)) is not None:
            return relayed
        await import_in_thread("manager.backup.volumes.storages")
        from manager.backup.volumes.storages import Storages

        source = BackupSource(
            destination=request.spec.destination, credentials=request.credentials
        )
        async with Storages(self._memory, sealer, self._backups.open_volumes).changing_to(
            source
        ):
            await self._write(decide)
        return await self.status(call)

    @handles(shoal_routes.BACKUP_UNSCHEDULE)
    async def remove_schedule(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: schedule.remove_schedule(self._memory))
        return call.empty()

    @handles(shoal_routes.BACKUP_RUN)
    async def run_now(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: schedule.run_now(self._memory, self._now()))
        return await self.status(call)

    async def _write(self, decide: Callable[[], Group]) -> None:
        await self._backend.operations.writer.write(lambda: (decide(), None))

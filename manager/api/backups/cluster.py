"""Backups of the cluster: HTTP handlers over `manager.backup`."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from aiohttp import web
from msgspec import Struct, structs

from manager.api.backend import Backend
from manager.api.backups.consent import refuse, refuse_passphrase
from manager.api.leader_relay import relay_to_leader
from manager.api.query_consent import confirmations, require_shown
from manager.backup import take_over
from manager.backup.cluster.status import backup_status, begun_backup
from manager.backup.settings import schedule
from manager.backup.storage.passphrase_notes import what_opens_what
from manager.backup.volumes.selection import deselect_volumes
from manager.state.keyed_changes import put
from manager.state.view import awaits_take_over
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.api.schedule_changes import ChangedSchedule, ScheduleChange
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Group
from shoal.model.cluster_backups import MANUAL, Credentials, ScheduleRequest

if TYPE_CHECKING:
    from manager.backup.settings.schedule_changes import ScheduleChanges


class BackupHandlers:
    """Handlers for backups and their schedule. They never return a passphrase or S3 key."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        self._now = backend.clock.now
        self._backups = backend.backups
        self._changing = asyncio.Lock()

    @handles(shoal_routes.BACKUP_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.read_status(call)
        return call.json(backup_status(self._memory, self._now()))

    @handles(shoal_routes.BACKUP_CREATE)
    async def take(self, call: Call) -> web.StreamResponse:
        credentials = await call.body(Credentials)
        schedule.check_passphrase(credentials)
        await self._backend.read(call)
        record = begun_backup(self._memory, MANUAL, self._now())
        chunks = [chunk async for chunk in self._backups.content(credentials.passphrase)]
        # First, so that the keys never leave without an audit entry.
        await self._write(lambda: Group((put(self._memory, record),), "backup taken"))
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
        request = await call.body(ScheduleRequest)
        changes = await self._changes(call)
        schedule.check_request(self._memory, request, self._now())
        change = ScheduleChange(delete_backups=request.delete_backups, accept=request.accept)
        needs_storage = (
            self._memory.all_keyed(VolumeSchedule)
            or changes.has_new_access(request)
            or changes.risk_of(request)
            or awaits_take_over(self._memory)
            or changes.pruning_of(request, change).is_possible
        )
        if needs_storage and (relayed := await self._relay(call, request)) is not None:
            return relayed
        async with self._changing:
            refuse_passphrase(changes.risk_of(request), change)
            refuse(await changes.losses_of(request, change))
            await changes.check_access(request, change)
            await changes.set(request)
        return await self.status(call)

    @handles(shoal_routes.BACKUP_SCHEDULE_CHANGE)
    async def change_schedule(self, call: Call) -> web.StreamResponse:
        change = await call.body(ScheduleChange)
        changes = await self._changes(call)
        changes.request_for(change)  # an invalid change needs no leader
        if (relayed := await self._relay(call, change)) is not None:
            return relayed
        async with self._changing:
            request = changes.request_for(change)
            risk, notes = changes.risk_of(request), list[str]()
            refuse_passphrase(risk, change)
            losses = await changes.losses_of(request, change)
            if change.dry_run:
                return self._changed(call, risk, losses=losses)
            refuse(() if change.delete_backups else losses)
            require_shown(self._backend.operations, call, losses, change.confirmations)
            await changes.check_access(request, change)
            await self._store(changes, request, change)
            if change.confirmed and change.credentials.passphrase:
                notes = await changes.confirm(change.credentials.passphrase)
            return self._changed(call, risk, *notes)

    async def _store(
        self, changes: ScheduleChanges, request: ScheduleRequest, change: ScheduleChange
    ) -> None:
        view, now = self._memory, self._now
        if change.no_volumes:
            await self._write(lambda: deselect_volumes(view, now()))
        retention = schedule.retention_after(view, request.spec.destination, change)
        if change.destination is None and change.credentials == Credentials():
            await self._write(lambda: schedule.retime(view, request.spec, now(), retention))
        else:
            is_named = change.destination is not None
            await changes.set(request, retention=retention, accepts_place=is_named)
        if change.no_volumes:  # a new schedule notes the choice only now
            await self._write(lambda: deselect_volumes(view, now()))
        if (limit := change.verify_limit) is not None:
            await self._write(lambda: schedule.limit_checks(view, limit, now()))

    @handles(shoal_routes.BACKUP_REVOKE_PASSPHRASES)
    async def revoke_passphrases(self, call: Call) -> web.StreamResponse:
        credentials = await call.body(Credentials)
        changes = await self._changes(call)
        schedule.check_passphrase(credentials)
        if (relayed := await self._relay(call, credentials)) is not None:
            return relayed
        async with self._changing:
            return self._changed(call, "", *await changes.revoke_all(credentials.passphrase))

    async def _changes(self, call: Call) -> ScheduleChanges:
        await import_in_thread("shoal.common.backup.s3")  # checks the destination
        await import_in_thread("manager.backup.settings.schedule_changes")
        from manager.backup.settings.schedule_changes import ScheduleChanges

        await self._backend.read(call)
        return ScheduleChanges(
            self._backend.operations,
            self._backend.clock,
            self._backups.open_volumes,
            self._backups.times_at,
            self._backups.probe,
        )

    async def _relay(self, call: Call, body: Struct | None) -> web.StreamResponse | None:
        return await relay_to_leader(self._backend, call, body)

    def _changed(
        self, call: Call, risk: str, *notes: str, losses: Sequence[str] = ()
    ) -> web.StreamResponse:
        status = backup_status(self._memory, self._now())
        notes += tuple(what_opens_what(self._memory))
        return call.json(
            ChangedSchedule(
                status=status,
                risk=risk,
                notes=notes,
                losses=tuple(losses),
                confirmations=confirmations(self._backend.operations, losses),
            )
        )

    @handles(shoal_routes.BACKUP_UNSCHEDULE)
    async def remove_schedule(self, call: Call) -> web.StreamResponse:
        await (await self._changes(call)).remove()
        return call.empty()

    @handles(shoal_routes.BACKUP_RUN)
    async def run_now(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: schedule.run_now(self._memory, self._now()))
        return await self.status(call)

    @handles(shoal_routes.TAKE_OVER_STATUS)
    async def take_over_status(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        if self._reads_old_place() and (relayed := await self._relay(call, None)) is not None:
            return relayed
        warnings = await self._signs_of_old_cluster(call)
        status = take_over.take_over_status(self._memory, warnings)
        return call.json(
            structs.replace(status, confirmations=confirmations(operations, warnings))
        )

    @handles(shoal_routes.TAKE_OVER)
    async def end_pause(self, call: Call) -> web.StreamResponse:
        if call.texts("confirmed") and self._reads_old_place():
            if (relayed := await self._relay(call, None)) is not None:
                return relayed
            require_shown(
                self._backend.operations, call, await self._signs_of_old_cluster(call)
            )
        await self._write(lambda: schedule.taking_over(self._memory, self._now()))
        return call.empty()

    def _reads_old_place(self) -> bool:
        is_pending = self._memory.keyed(PendingTakeOver, PENDING) is not None
        return is_pending and take_over.paused_place(self._memory) is not None

    async def _signs_of_old_cluster(self, call: Call) -> list[str]:
        pending = self._memory.keyed(PendingTakeOver, PENDING)
        if pending is None or not self._reads_old_place():
            return []
        return await (await self._changes(call)).signs_of_old_cluster(pending)

    async def _write(self, decide: Callable[[], Group]) -> None:
        await self._backend.operations.writer.write(lambda: (decide(), None))

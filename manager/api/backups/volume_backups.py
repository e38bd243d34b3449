"""Volume backups and restores of apps: HTTP handlers over `manager.backup.volumes`."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.api.backups.consent import refuse
from manager.api.backups.storages import storages_of
from manager.api.leader_relay import relay_to_leader
from manager.api.query_consent import (
    confirmations,
    require_query_consent,
    require_shown,
    with_ids,
)
from manager.apps.plan.container_search import search_containers
from manager.backup import earlier_apps, restore_tests, take_over
from manager.backup.definitions.status import definition_statuses, requesting
from manager.backup.settings.pruning import Losses, pruning_of
from manager.backup.settings.schedule import check_destination
from manager.backup.volume_restore import restore_plan, restore_requests, rights
from manager.backup.volume_restore.cautions import with_failed_tests
from manager.backup.volume_restore.clients import plan_clients
from manager.backup.volume_restore.room import RestoreRoom
from manager.backup.volume_restore.room_advice import way_to_room, way_with_files
from manager.backup.volumes import selection
from manager.backup.volumes.catalog import app_backups
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.status import backup_status
from manager.backup.volumes.unused import unused_volumes
from manager.state.app_policies.restores import check_of
from manager.state.running_commands import check_admitted
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited, caller_sees
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.api.schedule_changes import VolumeChange
from shoal.model.api.volume_backups import (
    BackupRequest,
    BackupSource,
    RestoreRequest,
    RestoreStatus,
    RestoreTestRequest,
)
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.changes import Group
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.errors import ErrorCode, FailedPrecondition, PermissionDenied
from shoal.model.objects import Service
from shoal.model.rollouts import CommandKind
from shoal.model.spec.service import ServiceSpec


class VolumeBackupHandlers:
    """Handlers that store requests for the leader's controller, and read the storage."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._memory = backend.operations.memory
        self._now = backend.clock.now
        self._storages = storages_of(backend)

    @handles(shoal_routes.VOLUME_BACKUPS_STATUS, shoal_routes.APP_BACKUP_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.read_status(call)
        view, now, app = self._memory, self._now(), call.parts.get("app", "")
        status = backup_status(view, now, app)
        return call.json(
            replace(
                status,
                volumes=tuple(earlier_apps.visible_states(view, app, status.volumes)),
                definitions=tuple(definition_statuses(view, now, app)),
                has_storage=bool(view.all_keyed(BackupSchedule)),
                unused=() if app else tuple(unused_volumes(view, status.volumes)),
            )
        )

    @handles(shoal_routes.VOLUME_BACKUPS_SELECT)
    async def select(self, call: Call) -> web.StreamResponse:
        change = await call.body(VolumeChange)
        await self._backend.read(call)
        view = self._memory
        chosen = selection.selection_after(view, change)
        (schedule,) = view.all_keyed(BackupSchedule)
        spec = schedule.spec
        pruning = pruning_of(view, spec.destination, spec.keep, chosen.retention)
        if (relayed := await self._relay(call, change)) is not None:
            return relayed
        async with self._storages.open(None) as repositories:
            await repositories.check_passphrase()
        may_delete_any = change.delete_backups and not change.confirmations
        if not may_delete_any and (source := self._storages.scheduled()) is not None:
            reader = Losses(view, self._storages, self._backend.backups.times_at)
            losses = await reader.of(pruning, source, self._now())
            refuse(() if change.delete_backups else losses)
            require_shown(self._operations, call, losses, change.confirmations)
        await self._search(view.services())
        await self._write(lambda: selection.select_volumes(view, change, self._now()))
        return await self.status(call)

    @handles(shoal_routes.VOLUME_BACKUPS_OFF)
    async def deselect(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: selection.deselect_volumes(self._memory, self._now()))
        return call.empty()

    @handles(shoal_routes.APP_BACKUP_CREATE)
    async def back_up(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(BackupRequest)
        await self._backend.read(call)
        restore_requests.check_idle(self._memory, app)
        take_over.check_not_paused(self._memory)
        await self._search(self._memory.services_of_app(app))

        def decide() -> Group:
            also = requesting(self._memory, app, self._now()) if request.with_definition else ()
            return selection.request_backup(self._memory, app, request, self._now(), also)

        await self._write(decide)
        if request.with_definition:
            await self._operations.writer.record("app", "backup", app, "definition")
        return await self.status(call)

    async def _search(self, services: Iterable[Service]) -> None:
        """Have the nodes report new data outside volumes, which the status then names."""
        specs: dict[str, ServiceSpec] = {service.id: service.spec for service in services}
        await search_containers(self._memory, specs, self._backend.ask_agent, patience=0)

    @handles(shoal_routes.APP_RESTORE_TEST)
    async def test_restore(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(RestoreTestRequest)
        await self._backend.read(call)
        restore_requests.check_idle(self._memory, app)
        await self._write(
            lambda: restore_tests.request_tests(self._memory, app, request, self._now())
        )
        return await self.status(call)

    @handles(shoal_routes.APP_BACKUP_LIST)
    async def list_scheduled(self, call: Call) -> web.StreamResponse:
        return await self._list(call, None)

    @handles(shoal_routes.APP_BACKUP_SEARCH)
    async def search(self, call: Call) -> web.StreamResponse:
        source = await call.body(BackupSource)
        check_destination(source.destination, source.credentials)
        return await self._list(call, source)

    async def _list(self, call: Call, source: BackupSource | None) -> web.StreamResponse:
        await self._backend.read(call)
        if (relayed := await self._relay(call, source)) is not None:
            return relayed
        app = call.parts["app"]
        saved = await self._storages.saved(app, source)
        if source is None:
            saved = with_failed_tests(self._memory, app, saved)
        return call.json(app_backups(earlier_apps.visible_snapshots(self._memory, app, saved)))

    @handles(shoal_routes.APP_RESTORE_PLAN)
    async def plan(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(RestoreRequest)
        await self._check(call, request)
        if (relayed := await self._relay(call, request)) is not None:
            return relayed
        planned = await self._plan(app, request)
        plan = restore_plan.describe(self._memory, app, request, planned, self._now())
        shown = confirmations(self._operations, restore_plan.losses(self._memory, app, planned))
        risks = with_ids(self._operations, plan.risks)
        return call.json(replace(plan, risks=risks, confirmations=shown))

    @handles(shoal_routes.APP_RESTORE)
    async def restore(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(RestoreRequest)
        await self._check(call, request)
        if (relayed := await self._relay(call, request)) is not None:
            return relayed
        planned = await self._plan(app, request)
        if planned.refusal:
            raise FailedPrecondition(planned.refusal)
        require_query_consent(self._operations, call, planned.risks)

        def start() -> tuple[Group, RestoreStatus]:
            operations = self._operations
            require_shown(operations, call, restore_plan.losses(self._memory, app, planned))
            return restore_requests.start_restore(
                operations, app, request, planned, self._now()
            )

        return call.json(await self._operations.writer.write(start))

    async def _check(self, call: Call, request: RestoreRequest) -> None:
        restore_plan.check_request(request)
        for app in filter(None, (call.parts["app"], request.from_app)):
            selection.check_app_name(app)
            if not caller_sees(app):
                raise PermissionDenied(
                    "a restore into another app needs the rights to both apps"
                )
        if request.source is not None:
            if caller_is_limited():
                raise PermissionDenied(
                    "naming a storage needs the role admin, not deployer"
                ).with_code(ErrorCode.NEEDS_ADMIN)
            check_destination(request.source.destination, request.source.credentials)
        await self._backend.read(call)
        check_admitted(self._memory, call.parts["app"], CommandKind.RESTORE)

    async def _plan(self, app: str, request: RestoreRequest) -> restore_plan.Restoration:
        saved = await self._storages.saved(request.from_app or app, request.source)
        if request.source is None:
            saved = with_failed_tests(self._memory, request.from_app or app, saved)
        saved = rights.usable_snapshots(self._memory, request.from_app or app, request, saved)
        planned = restore_plan.plan_restore(self._memory, app, request, saved)
        nodes = NodeVolumes(self._backend.agents)
        await rights.check_caller(self._memory, planned.volumes, nodes, self._operations.checks)
        if not request.skip_backup:
            await self._check_present_data_can_be_saved(request, planned.volumes)
        room = await self._check_room(app, request, planned.volumes)
        checks, ask = self._operations.checks, self._backend.ask_agent
        clients = await plan_clients(self._memory, app, planned.volumes, checks, ask)
        return replace(planned, clients=clients, room=tuple(room))

    async def _check_room(
        self, app: str, request: RestoreRequest, volumes: Sequence[RestoredVolume]
    ) -> list[str]:
        way = partial(way_to_room, self._memory)
        if request.source is None:
            way = partial(way_with_files, self._memory, request.from_app or app, request.backup)
        room = RestoreRoom(
            NodeVolumes(self._backend.agents), self._storages, request.source, way
        )
        deletes = request.delete_first
        return await room.check(volumes, deletes_first=deletes, may_delete_first=not deletes)

    async def _check_present_data_can_be_saved(
        self, request: RestoreRequest, volumes: Sequence[RestoredVolume]
    ) -> None:
        """Refuse now what the storage would refuse after the services have stopped."""
        place = self._storages.scheduled() or request.source
        if place is None or not take_over.is_read_only(self._memory, place.destination):
            return
        nodes = NodeVolumes(self._backend.agents)
        for volume in volumes:
            if (await nodes.use(volume.node_id, volume.hostname, volume.volume)).has_files:
                raise FailedPrecondition(
                    f"the present data of volume {volume.name} cannot be backed up before the"
                    f" restore: {take_over.PAUSED}. `shoal volume backup` can save it"
                ).with_option("SkipBackup", "--no-backup", "restore anyway, and lose that data")

    @handles(shoal_routes.APP_RESTORE_STATUS)
    async def restore_status(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        restore = self._memory.keyed(AppRestore, call.parts["app"])
        if restore is None:
            return call.json(None)
        check = check_of(self._memory, restore)
        return call.json(restore_requests.restore_status(restore, check))

    @handles(shoal_routes.APP_RESTORE_CANCEL)
    async def cancel(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        await self._write(
            lambda: restore_requests.cancel_restore(self._memory, app, self._now())
        )
        return call.empty()

    @handles(shoal_routes.APP_START_EMPTY)
    async def start_empty(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: restore_requests.start_empty(self._memory, call.parts["app"]))
        return call.empty()

    async def _relay(
        self, call: Call, body: VolumeChange | BackupSource | RestoreRequest | None
    ) -> web.StreamResponse | None:
        return await relay_to_leader(self._backend, call, body)

    async def _write(self, decide: Callable[[], Group]) -> None:
        await self._operations.writer.write(lambda: (decide(), None))

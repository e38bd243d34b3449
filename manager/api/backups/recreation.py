"""The steps of `shoal cluster create --from`: handlers over `manager.backup.recreation`."""

from collections.abc import Callable, Iterable

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.api.backups.storages import storages_of
from manager.api.leader_relay import relay_to_leader
from manager.apps.commands.deployer import Deployer
from manager.backup.cluster_restore.new_source import reading_from
from manager.backup.images.status import needed_images, stored_digests, without_copy
from manager.backup.recreation import recreation_steps
from manager.backup.recreation.later_definitions import LaterDefinitions
from manager.backup.recreation.node_copies import with_snapshots
from manager.backup.recreation.progress import noting
from manager.backup.recreation.recreation_report import recreation_status
from manager.backup.recreation.recreation_start import RecreationStart
from manager.backup.settings.schedule import check_destination
from manager.backup.volume_restore.restore_plan import check_request
from manager.backup.volume_restore.restore_requests import restore_status, start_restore
from manager.backup.volumes.selection import check_app_name
from manager.images.transfer import ImageTransfer
from manager.state.app_policies.restores import running_restore
from manager.store.draft import Draft
from shoal.common.aio.concurrent import run_by_key
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_backups import RestoreRequest, RestoreState
from shoal.model.backups.recreation import (
    RECREATED,
    LostDataRequest,
    LostDataRestore,
    Origin,
    Recreation,
    StartRequest,
)
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change, Group
from shoal.model.formats.wording import utc_text
from shoal.model.volumes.copy_progress import CopyKind


class RecreationHandlers:
    """Handlers that finish a cluster that was created from a backup. All can be repeated."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._memory = backend.operations.memory
        self._now = backend.clock.now
        self._storages = storages_of(backend)
        self._images = ImageTransfer(backend.image_hosts, backend.agents)
        self._starts = RecreationStart(self._operations, backend.clock)
        deployer = Deployer(self._operations, backend.clock, backend.ask_agent)
        self.definitions = LaterDefinitions(
            self._operations, backend.clock, deployer, self._storages, self._images
        )

    def _record(self) -> Recreation:
        return recreation_steps.record_in(self._memory)

    @handles(shoal_routes.RECREATION_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        if self._memory.keyed(Recreation, RECREATED) is None:
            return call.json(None)
        absent = await self._absent_images()
        cluster = self._memory.loaded_cluster()
        view, starts = self._memory, self._starts
        restores = view.all_keyed(AppRestore)
        if starts.waiting or any(r.state == RestoreState.RUNNING for r in restores):
            starts.judge_anew()  # any service may need one that is still to come
        return call.json(
            recreation_status(
                view, cluster.id, self._record(), absent, starts.judge, starts.waiting
            )
        )

    async def _absent_images(self) -> set[str]:
        """Return the digests that neither a registry nor a node has."""
        needed, stored = needed_images(self._memory), stored_digests(self._memory)
        own = (*(i for i in needed if i.digest in stored), *without_copy(self._memory, needed))
        asked = await run_by_key((i.digest, self._images.is_on_a_node(i.name)) for i in own)
        return {digest for digest, exists in asked.items() if not exists}

    @handles(shoal_routes.RECREATION_CONTINUE)
    async def go_on(self, call: Call) -> web.StreamResponse:
        origin = await call.body(Origin)
        self._starts.judge_anew()
        check_request(RestoreRequest(at=origin.at))
        if origin.source is not None:
            check_destination(origin.source.destination, origin.source.credentials)

        def decide() -> Iterable[Change]:
            view, now, record = self._memory, self._now(), self._record()
            record = replace(record, at=origin.at or record.at)
            yield from recreation_steps.giving_labels(view, record, now)
            pending = view.keyed(PendingTakeOver, PENDING)
            # A place that the user has chosen for the new cluster's own backups stays.
            if pending is not None and not pending.own_places:
                yield from reading_from(view, origin, self._operations.sealer, now)

        await self._write(decide, "the hosts have joined")
        return call.empty()

    @handles(shoal_routes.RECREATION_RESTORE)
    async def restore(self, call: Call) -> web.StreamResponse:
        request = await call.body(LostDataRequest)
        await self._backend.read(call)
        self._record()
        app = request.app
        check_app_name(app)
        if (running := running_restore(self._memory, app)) is not None:
            return call.json(LostDataRestore(restore=restore_status(running)))
        if (relayed := await relay_to_leader(self._backend, call, request)) is not None:
            return relayed
        saved = await self._storages.saved(app, None)

        def decide() -> tuple[Group, LostDataRestore]:
            view, record = Draft(self._memory), self._record()
            own = recreation_steps.own_snapshots(view, saved)
            noted = tuple(noting(view, with_snapshots(view, record, app, own)))
            view.apply(noted)
            planned = recreation_steps.plan_lost_data(view, record, app, saved)
            if not planned.volumes:
                return Group(noted, "backups found"), LostDataRestore(
                    left_out=planned.omissions
                )
            lost = RestoreRequest(lost=True)
            group, begun = start_restore(self._operations, app, lost, planned, self._now())
            restored = tuple(
                f"{v.name} on {v.hostname}, from {utc_text(v.taken_at)}"
                for v in planned.volumes
            )
            return Group((*group.changes, *noted), group.reason), LostDataRestore(
                restore=begun,
                restored=restored,
                left_out=planned.omissions,
                cautions=planned.cautions,
            )

        return call.json(await self._operations.writer.write(decide))

    @handles(shoal_routes.RECREATION_START)
    async def start(self, call: Call) -> web.StreamResponse:
        request = await call.body(StartRequest)
        view = self._memory

        def decide() -> Iterable[Change]:
            record = self._record()
            held = recreation_steps.startable(view, record, request.except_apps)
            due = () if request.in_order else held
            return recreation_steps.starting(view, record, due, self._now())

        await self._write(decide, "started after the restore")
        if request.in_order:
            await self._starts.advance(request.except_apps)
        return call.empty()

    @handles(shoal_routes.RECREATION_LATER_APPS)
    async def later_apps(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(await self.definitions.find())

    @handles(shoal_routes.RECREATION_DEFINITION)
    async def definition(self, call: Call) -> web.StreamResponse:
        request = await call.body(LostDataRequest)
        await self._backend.read(call)
        self._record()
        check_app_name(request.app)
        if (relayed := await relay_to_leader(self._backend, call, request)) is not None:
            return relayed
        async with self._backend.copies.running(CopyKind.IMAGE_RESTORE, app=request.app):
            return call.json(await self.definitions.bring_back(request.app))

    async def _write(self, decide: Callable[[], Iterable[Change]], reason: str) -> None:
        await self._operations.writer.write(lambda: (Group(tuple(decide()), reason), None))

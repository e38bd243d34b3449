"""Cluster-wide volume routes: locations, archives, holds and copies between nodes."""

from http import HTTPStatus
from typing import TYPE_CHECKING

from aiohttp import web
from msgspec.structs import replace

from manager.agents import agent_http
from manager.agents.down_nodes import unless_down
from manager.agents.move_passes import copy_archive
from manager.api.backend import Backend
from manager.api.engine.containers import ContainerHandlers
from manager.apps.services.service_risks import migration_risks
from manager.backup.volume_restore import running_jobs
from manager.backup.volume_restore.replacement_node import restore_target
from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.volume_reports import await_removal_report
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.services.first_start_records import restoring
from manager.state.keyed_changes import insert
from manager.state.running_commands import check_admitted
from manager.state.stop_times import stop_time
from manager.volumes import moves as volume_moves
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.reverse_proxy import request_target
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_transfer import HOLD_TIME, HoldRequest, HoldStatus, VolumeHold
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import InvalidArgument
from shoal.model.rollouts import CommandKind

if TYPE_CHECKING:
    from manager.backup.volume_restore.file_restore import FileRestore


class VolumeTransferHandlers:
    """Handlers over `manager.volumes.moves`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        self._write = backend.operations.writer.write

    @handles(shoal_routes.VOLUME_STATUS, stream=True)
    async def status(self, call: Call) -> web.StreamResponse:
        """Measuring a large volume takes long, so this request has no time limit."""
        node = find_node(self._memory, call.text("node"))
        async with unless_down(self._memory, node):
            return await ContainerHandlers(self._backend).forward(call, node.id)

    @handles(
        shoal_routes.VOLUME_BACKUP,
        shoal_routes.VOLUME_RESTORE,
        shoal_routes.VOLUME_USE,
        shoal_routes.SHARE_FORGET,
        stream=True,
    )
    async def forward(self, call: Call) -> web.StreamResponse:
        node = find_node(self._memory, call.text("node"))
        return await ContainerHandlers(self._backend).forward(call, node.id)

    @handles(shoal_routes.VOLUME_REMOVE, stream=True)
    async def remove(self, call: Call) -> web.StreamResponse:
        node, agents = find_node(self._memory, call.text("node")), self._backend.agents
        async with unless_down(self._memory, node):
            status, body = await agent_http.ask("DELETE", agents, node.id, request_target(call))
        if status >= HTTPStatus.BAD_REQUEST:
            return call.json_bytes(body, status)
        await await_removal_report(self._memory, node.id, call.text("name"))
        return call.empty(status)

    @handles(shoal_routes.VOLUME_PLACES)
    async def places(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(list(volume_moves.places_of(self._memory, call.text("name"))))

    @handles(shoal_routes.VOLUME_RESTORE_TARGET)
    async def restore_target(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        me = self._backend.operations.me
        return call.json(restore_target(self._memory, call.text("name"), me))

    @handles(shoal_routes.HOLD_CREATE)
    async def hold(self, call: Call) -> web.StreamResponse:
        """Create a hold, which stops a volume's tasks for a copy; `check` is a dry run.

        With `reboots`, only tell which reboot a move would have to wait for.
        """
        request = await call.body(HoldRequest)
        name = self._backend.operations.ids.new()
        if call.flag("reboots"):
            reboot = volume_moves.awaited_reboot(self._memory, request)
            return call.json(HoldStatus(id="", stopped=False, waits_for=reboot))

        is_restore = request.stops_jobs and bool(request.target) and not request.source
        kind = CommandKind.RESTORE if is_restore else CommandKind.MOVE
        is_real_restore = is_restore and not call.flag("check")
        restore = await self._file_restore() if is_real_restore else None
        urls = await restore.urls_at_stake(request) if restore else {}

        def decide() -> tuple[Group, HoldStatus]:
            view, now = self._memory, self._backend.clock.now()
            hold = volume_moves.new_hold(view, request, name, now)
            for app in running_jobs.apps_using(view, hold.volumes) if hold.target else ():
                check_admitted(view, app, kind)
            apps = running_jobs.apps_using(view, hold.volumes) if request.stops_jobs else ()
            jobs = [job for app in apps for job in running_jobs.running_jobs(view, app)]
            ids = self._backend.operations.ids
            stops = (c for job in jobs for c in running_jobs.stopping_run(view, job, now, ids))
            noted = restore.noting(urls) if restore else ()
            changes = () if call.flag("check") else (insert(hold), *stops, *noted)
            status = volume_moves.status_of(view, hold)
            times = (stop_time(view, job.spec).total_seconds() for job in jobs)
            users = (t for node in hold.nodes for t in users_of(view, hold.volumes, node))
            migrations = (risk.message for risk in migration_risks(view, users))
            lost = (text for app in apps for text in running_jobs.about_lost_runs(view, app))
            status = replace(
                status,
                stop_seconds=max((status.stop_seconds, *times)),
                warnings=(*migrations, *map(running_jobs.about_stop, jobs), *lost),
            )
            return Group(changes, f"volume {', '.join(hold.volumes)} held"), status

        return call.json(await self._write(decide), 201)

    def _status_of(self, hold: VolumeHold) -> HoldStatus:
        """A restore also waits for the jobs that it has stopped."""
        view = self._memory
        apps = running_jobs.apps_using(view, hold.volumes) if hold.source is None else ()
        awaits_jobs = any(running_jobs.stopping_runs(view, app) for app in apps)
        status = volume_moves.status_of(view, hold)
        return replace(status, stopped=status.stopped and not awaits_jobs)

    @handles(shoal_routes.HOLD_RENEW)
    async def renew(self, call: Call) -> web.StreamResponse:
        def decide() -> tuple[Group, HoldStatus]:
            hold = volume_moves.find_hold(self._memory, call.parts["id"])
            until = self._backend.clock.now() + HOLD_TIME
            is_due = until - hold.until > HOLD_TIME / 3  # clients renew far more often
            changes = (Update(replace(hold, until=until)),) if is_due else ()
            return Group(changes, "hold renewed"), self._status_of(hold)

        return call.json(await self._write(decide))

    @handles(shoal_routes.HOLD_RELEASE)
    async def release(self, call: Call) -> web.StreamResponse:
        def decide() -> tuple[Group, None]:
            hold = volume_moves.find_hold(self._memory, call.parts["id"])
            return Group((Delete(hold),), "copy given up"), None

        await self._write(decide)
        return call.empty()

    @handles(shoal_routes.HOLD_FINISH)
    async def finish(self, call: Call) -> web.StreamResponse:
        restore = await self._file_restore() if call.flag("starts") else None
        plans = await restore.plans_of_hold(call.parts["id"]) if restore else {}

        def decide() -> tuple[Group, None]:
            hold = volume_moves.stopped_hold(self._memory, call.parts["id"])
            now = self._backend.clock.now()
            group = volume_moves.finish(self._memory, hold, now)
            is_restore = hold.source is None and hold.target is not None
            forgotten = restoring(self._memory, hold.volumes, now) if is_restore else ()
            changes = (*group.changes, *forgotten)
            changes += restore.following(hold, changes, plans) if restore else ()
            return replace(group, changes=changes), None

        await self._write(decide)
        return call.empty()

    @handles(shoal_routes.HOLD_START)
    async def start(self, call: Call) -> web.StreamResponse:
        request = await call.body(HoldRequest)
        await self._backend.read(call)
        restore = await self._file_restore()
        return call.json(await restore.start(call.parts["id"], request))

    async def _file_restore(self) -> FileRestore:
        await import_in_thread("manager.backup.volume_restore.file_restore")
        from manager.backup.volume_restore.file_restore import FileRestore

        backend = self._backend
        return FileRestore(backend.operations, backend.clock, backend.ask_agent)

    @handles(shoal_routes.HOLD_COPY)
    async def copy(self, call: Call) -> web.StreamResponse:
        """Copy the volume `name` from the hold's source node to its target node."""
        await self._backend.read(call)
        hold = volume_moves.stopped_hold(self._memory, call.parts["id"])
        name = call.text("name")
        if hold.source is None or hold.target is None or name not in hold.volumes:
            raise InvalidArgument(f"this hold does not move volume {name}")
        query = list(call.request.query.items())
        await copy_archive(self._backend.agents, hold.source, hold.target, query)
        return call.empty()

"""`shoal rollback --with-data`: HTTP handlers that join a rollback with a restore."""

from collections.abc import Sequence
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from manager.api.apps.early_notices import EarlyNotices
from manager.api.apps.rollout_streams import ask_to_confirm, roll_out
from manager.api.backend import Backend
from manager.apps.commands.deployer import Deployer
from manager.apps.history.history_store import existing_history
from manager.apps.history.rollback_choice import rollback_version
from manager.apps.history.versions import missing_app
from manager.apps.intents.kinds import DataSwap, Rollback
from manager.apps.plan.databases.findings import Mismatch
from manager.apps.plan.databases.survey import survey_databases
from manager.apps.plan.databases.switches import kept_copies, requesting
from manager.apps.plan.pipeline import Pipeline
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.backup import earlier_apps, take_over
from manager.backup.volume_restore import restore_requests, rights
from manager.backup.volume_restore.data_rollback import DataRollback, plan_data_rollback
from manager.backup.volume_restore.room import RestoreRoom
from manager.backup.volume_restore.room_advice import way_to_room
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.storages import Storages
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.deploys import DataRollbackPlan, DataRollbackRequest
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.backup_or_restore import ROLLBACK_RUN, rollback_command
from shoal.model.apps.data_upgrades import DataSwitch
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.changes import Change
from shoal.model.errors import ClusterError


class DataRollbackHandlers:
    """They store the restore together with the rollout."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._deployer = Deployer(backend.operations, backend.clock, backend.ask_agent)

    @handles(shoal_routes.APP_DATA_ROLLBACK_PLAN)
    async def plan(self, call: Call) -> web.StreamResponse:
        intent, planned = await self.intent(
            call.parts["app"], await call.body(DataRollbackRequest)
        )
        await self._deployer.check(intent, ())
        return call.json(
            DataRollbackPlan(
                version=intent.version, backup=planned.backup, effects=planned.effects
            )
        )

    @handles(shoal_routes.APP_DATA_ROLLBACK)
    async def roll_back(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(DataRollbackRequest)
        if follower := await self._deployer.repeated(app, request.request_id):
            return await roll_out(call, follower, ())
        intent, _ = await self.intent(app, request)
        early = EarlyNotices(call)
        try:
            follower = await self._deployer.begin(intent, request.timeout, early.announce)
        except UnconfirmedRisks as error:
            return await ask_to_confirm(call, error.risks, early)
        except ClusterError as error:
            return await early.refuse(error)
        return await roll_out(call, follower, intent.app.notices, early=early)

    async def intent(
        self, app: str, request: DataRollbackRequest
    ) -> tuple[Rollback, DataRollback]:
        """Return the rollback and its restore, if the caller may replace that data."""
        operations, view = self._operations, self._operations.memory
        intent = await self._deployer.version(app, request)
        now = self._backend.clock.now()
        restore_requests.check_idle(view, app)
        take_over.check_not_paused(view)
        if not (history := existing_history(view, app)).live:
            raise missing_app(view, app)
        version = rollback_version(history, intent.version)
        run = ROLLBACK_RUN + operations.ids.new()
        mismatches = await self._mismatches(intent)
        planned = plan_data_rollback(view, history, version, request.backup, now, mismatches)
        earlier_apps.check_times(view, app, (v.taken_at for v in planned.volumes), "restore")
        nodes = NodeVolumes(self._backend.agents)
        replaced: list[RestoredVolume | DataSwitch] = [*planned.volumes, *planned.switches]
        await rights.check_caller(view, replaced, nodes, operations.checks)
        storages = Storages(view, operations.sealer, self._backend.backups.open_volumes)
        room = RestoreRoom(nodes, storages, None, partial(way_to_room, view))
        planned = replace(
            planned, effects=(*planned.effects, *await room.check(planned.volumes))
        )

        def restoring(view: View) -> Sequence[Change]:
            changes = list(requesting(view, app, run, planned.switches, now))
            if volumes := planned.volumes:
                changes.append(
                    put(view, restore_requests.new_restore(view, app, run, volumes, now))
                )
            return changes

        retry = rollback_command(app, version.number, planned.backup)
        swap = DataSwap(
            job=run,
            bound=tuple(history.live),
            retry=retry,
            change=restoring,
            restored=tuple(volume.volume for volume in replaced),
        )
        return replace(intent, swap=swap), planned

    async def _mismatches(self, intent: Rollback) -> Sequence[Mismatch]:
        """Return the upgraded databases whose present files the rollback could not open."""
        backend, copies = self._backend, kept_copies(self._operations.memory, intent.app.name)
        if not (upgraded := {kept.switch.volume for kept in copies}):
            return ()
        pipeline = Pipeline(self._operations, backend.clock, backend.ask_agent)
        planned = await pipeline.plan(replace(intent, skip_data_check=True), is_dry_run=True)
        found = await survey_databases(*planned, self._operations, backend.ask_agent)
        return [m for m in (*found.mismatches, *found.suspected) if m.files.source in upgraded]

"""Makes intents of requests, and writes each intent's plan in one transaction."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import filterfalse
from typing import Any

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.commands.request_values import stored_value_notices, with_stored_values
from manager.apps.commands.scale import ScaleWatch, urls_before
from manager.apps.compose.app_spec import AppSpec
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.files.served_files import newly_served
from manager.apps.files.stored_project import SettingsReader
from manager.apps.history.adoption import adopted_history
from manager.apps.history.edits_outside_files import recording_edits
from manager.apps.history.git_deploys import check_wanted
from manager.apps.history.history_store import existing_history, history_changes, read_history
from manager.apps.history.outcomes import marking_silent
from manager.apps.history.rollback_choice import awaiting_data, rollback_version
from manager.apps.history.service_source import Applied, DeployedProject, ServiceSource
from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import app_files
from manager.apps.history.version_notes import noting
from manager.apps.history.versions import current_specs, followed_version
from manager.apps.intents.caller import of_caller
from manager.apps.intents.deploy import deploy_intent, origin_of, with_reseeded_services
from manager.apps.intents.kinds import (
    ChangeDomains,
    ChangeSettings,
    ChangeValues,
    Deploy,
    Edit,
    Intent,
    Rollback,
    Scale,
    UpdateImages,
)
from manager.apps.intents.rollback import rollback_intent
from manager.apps.intents.scale import scale_intent
from manager.apps.intents.update import check_update
from manager.apps.networks.completion import with_networking
from manager.apps.plan.canary.planning import automatic_notices
from manager.apps.plan.dry_run import forecast
from manager.apps.plan.pipeline import Pipeline, Planned
from manager.apps.plan.planner import DeployPlan, ObjectStep
from manager.apps.plan.risk_confirmation import require_consent
from manager.apps.plan.start_checks import StartChecks
from manager.apps.plan.steps import Action
from manager.apps.render.image_pinning import ImagePinner, credentials_of
from manager.apps.render.target import Target
from manager.apps.rollout.following import Follower
from manager.apps.rollout.new_backends import adding_backends
from manager.apps.rollout.recording import moving_routes, new_rollout, recording
from manager.apps.rollout.spec_writer import scaling
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.changed_options import with_changed_options
from manager.apps.volumes.converted_binds import ConvertedBinds
from manager.apps.volumes.external_volumes import missing_volumes
from manager.apps.volumes.project_binds import ProjectBinds
from manager.apps.volumes.volume_options import changed_volumes
from manager.apps.volumes.volume_rows import VolumeRows
from manager.operations.image_logins import caller_logins
from manager.operations.operations import Operations
from manager.operations.store_writer import ATTEMPTS
from manager.orchestration.services.first_start_records import entering
from manager.state.app_operations import check_admitted
from manager.state.data_locks import check_unlocked
from manager.state.database_servers import may_be_postgres
from manager.state.keyed_changes import insert
from manager.state.keyed_kinds import PLAN_INPUTS, records_of
from manager.state.view import View
from manager.store.codec import encode_object
from shoal.common.aio.stalls import awake_time
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.compose.stored_secrets import with_stored_secrets
from shoal.common.engine_http.callers import current_caller
from shoal.common.masked_text import masking_errors
from shoal.model.api.apps.deploys import (
    DataRollbackRequest,
    DeployRequest,
    Plan,
    Progress,
    RollbackRequest,
)
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.files.project_binds import BindRoot
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.version_ledger import FAILED
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.apps.warnings import is_downtime, warning_notices
from shoal.model.changes import Change, Group
from shoal.model.defaults import heartbeat_interval
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.objects import Config, Network, Secret
from shoal.model.rollouts import AppRollout

MAX_TIMEOUT = 7 * 24 * 3600
_REPORT_SECONDS = 4
_REQUEST_ID_LENGTH = 64
_BATCH_BYTES = 500 << 10
_BATCH_OBJECTS = 200
"""Objects per transaction, leaving room for up to three app versions."""

Announce = Callable[[str], Awaitable[None]]


async def unheard(notice: str) -> None:
    """Discard a notice. For changes that no client follows, such as a scheduled update."""
    del notice


class Deployer:
    """Turns a request into an intent, and that into a plan and a stored rollout."""

    def __init__(self, operations: Operations, clock: Clock, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent
        self._pipeline = Pipeline(operations, clock, ask_agent)

    async def project(self, app: str, request: DeployRequest) -> Deploy:
        """Return the intent to deploy a project, with its images pinned."""
        request, source = await self._with_stored_secrets(app, request)
        with masking_errors(request.variables.stored):
            spec, binds = await self._binds(app, request).resolved()
        of_source = caller_logins(self._memory, self._operations.sealer, app)
        pinner = ImagePinner(
            self._memory, self._operations.me, self._ask_agent, request, of_source
        )
        earlier = partial(self._stored_document, app, request)
        spec = with_networking(self._memory, spec, earlier)
        intent = deploy_intent(self._memory, spec, request)
        intent = of_caller(self._memory, intent, current_caller())
        checked = await self.with_volumes_checked(intent.app)
        intent = replace(
            intent,
            app=await pinner.pinned(checked, asked_for=_databases_to_upgrade(intent)),
            built=pinner.built(intent.app),
            resolved_tags=pinner.resolved_tags(intent.app),
            stale_tags=pinner.stale_tags(),
            sources=dict.fromkeys(intent.app.services, source),
            previous_origin=self._origin(app),
            moved_from=frozenset(request.moved_from),
            newly_served=await newly_served(
                self._memory, self._ask_agent, app, request.sensitive_files or ()
            ),
            binds=binds,
            ingress_login=self._operations.ingress.needed_login(request.credentials),
        )
        intent = with_reseeded_services(self._memory, intent)
        specs = [service.spec for service in intent.app.services.values()]
        warnings = await StartChecks(self._memory, self._ask_agent).port_warnings(specs)
        of_values = await stored_value_notices(self._operations, app, request, specs)
        warned = replace(intent.app, notices=(*intent.app.notices, *warnings, *of_values))
        return replace(
            intent, app=warned, credentials=credentials_of(warned, request.credentials)
        )

    async def bind_roots(self, app: str, request: DeployRequest) -> list[BindRoot]:
        """Return the paths of the project whose files a deploy needs."""
        request, _ = await self._with_stored_secrets(app, request)
        with masking_errors(request.variables.stored):
            return await self._binds(app, request).roots()

    async def _with_stored_secrets(
        self, app: str, request: DeployRequest
    ) -> tuple[DeployRequest, ServiceSource]:
        await self._operations.barrier.wait()
        request = await with_stored_values(self._operations, app, request)
        names = read_settings(self._memory, self._operations.sealer, app).secret_names
        project = DeployedProject(request.written, request.variables)
        document = with_stored_secrets(request.document, app, names)
        return replace(request, document=document), ServiceSource(
            project, Applied(secrets=names)
        )

    def _binds(self, app: str, request: DeployRequest) -> ProjectBinds:
        return ProjectBinds(self._operations, self._ask_agent, app, request)

    def _stored_document(self, app: str, request: DeployRequest) -> Mapping[str, Any]:
        """Return the app's stored Compose files as a document; empty if they cannot be read."""
        written = app_files(self._memory, self._operations.sealer, app)
        try:
            return SettingsReader(written, request.variables, {}).document() if written else {}
        except InvalidArgument:  # a client of another version may have sent them
            return {}

    def _origin(self, app: str) -> ProjectOrigin | None:
        if (stored := self._memory.keyed(AppOrigin, app)) is not None:
            return stored.origin
        return origin_of(app_files(self._memory, self._operations.sealer, app))

    async def with_volumes_checked(self, app: AppSpec) -> AppSpec:
        """Check external volumes, waiting one heartbeat for newly created ones."""
        app = await self._with_options_checked(
            with_changed_options(self._memory, app), refuses=True
        )
        wait = heartbeat_interval(self._memory.cluster()).total_seconds() + _REPORT_SECONDS
        deadline = awake_time() + wait
        while True:
            refusals, notices = missing_volumes(self._memory, app)
            if not refusals:
                return replace(app, notices=(*app.notices, *notices))
            if awake_time() > deadline:
                raise InvalidArgument.listing(refusals)
            await asyncio.sleep(1)

    async def _with_options_checked(self, app: AppSpec, *, refuses: bool) -> AppSpec:
        """Check the options of the app's volumes against those of the existing volumes.

        With `refuses`, a new mismatch is an error. Otherwise it only gets a notice, as in a
        rollback, and so does a mismatch that the app had before.
        """
        specs = (service.spec for service in app.services.values())
        found = await changed_volumes(self._memory, specs, self._ask_agent)
        if refusals := [change.sentence for change in found if change.is_new and refuses]:
            raise InvalidArgument.listing(refusals)
        notices = (*app.notices, *(change.sentence for change in found))
        return replace(app, notices=notices)

    async def version(self, app: str, request: RollbackRequest) -> Rollback:
        """Return the intent of a rollback."""
        await self._operations.barrier.wait()
        history = existing_history(self._memory, app)
        if isinstance(request, DataRollbackRequest):
            request = replace(request, version=request.version or awaiting_data(history))
        intent = rollback_intent(
            self._memory, rollback_version(history, request.version), request
        )
        return replace(
            intent,
            app=await self._with_options_checked(intent.app, refuses=False),
            credentials=credentials_of(intent.app, request.credentials),
        )

    async def note_failed_deploy(self, app: str) -> None:
        """Record a deploy that failed before it created a version.

        Without that record, a rollback after the failure would undo the previous deploy.
        """

        def decide() -> tuple[Group, None]:
            history = read_history(self._memory, app)
            changes = history_changes(self._memory, history.with_attempt(FAILED))
            return Group(changes, f"deploy of {app} failed"), None

        await uninterrupted(self._operations.writer.write(decide))

    async def mark_failed(self, app: str, number: str) -> None:
        """Mark a running app version as failed, so that later rollbacks avoid it."""

        def decide() -> tuple[Group, None]:
            version = self._memory.keyed(AppVersion, f"{app}/{number}")
            if version is None:
                raise NotFound(f"app {app} has no version {number}")
            failed = replace(version, state=VersionState.FAILED, updated_at=self._clock.now())
            history = adopted_history(self._memory, app).with_ledger(attempt=None)
            history = history.with_version(failed, replace(history.facts(failed), awaited=()))
            marks = marking_silent(self._memory, history, failed, failed.services)
            changes = (*marks, *history_changes(self._memory, history))
            return Group(changes, f"version {number} of {app} failed"), None

        await self._operations.writer.write(decide)

    async def dry_run(self, intent: Intent) -> Plan:
        """Return what a deploy would do, or raise the errors that it would raise."""
        return (await self.preview(intent))[0]

    async def password_warnings(self, intent: ChangeValues) -> list[str]:
        """Return what applying these values will say about the passwords of databases."""
        return await self._pipeline.password_warnings(intent)

    async def check(self, intent: Intent, after: Sequence[Change]) -> None:
        """Raise the errors that a deploy would raise once these changes are written."""
        await self._pipeline.plan(intent, is_dry_run=True, after=after)

    async def preview(self, intent: Intent) -> tuple[Plan, AppSpec]:
        """Return the result of `dry_run`, and the rendered services."""
        copy, target, plan = await self._pipeline.plan(intent, is_dry_run=True)
        expected = await asyncio.to_thread(
            forecast, copy, plan, self._clock.now(), self._operations.ids
        )
        changes = await StartChecks(copy, self._ask_agent).with_obstacles(expected)
        canaries = automatic_notices(copy, target, plan)
        details = (*plan.details, *canaries)
        binds = intent.binds if isinstance(intent, Deploy) else ConvertedBinds()
        notices = dict.fromkeys((*intent.app.notices, *binds.details, *plan.notices, *details))
        warnings = tuple(
            dict.fromkeys((*binds.earlier_warnings, *plan.warnings, *expected.warnings))
        )
        rows = await asyncio.to_thread(_volume_rows, copy, plan)
        shown = Plan(
            changes=changes,
            volumes=await asyncio.to_thread(
                rows.planned, expected.later, intent.app.external_volumes
            ),
            notices=(*notices, *warning_notices(warnings)),
            warnings=warnings,
            risks=plan.risks,
        )
        return shown, target.app

    def follow(self, app: str) -> Follower:
        """Return a follower of the app's newest rollout."""
        if (rollout := self._memory.keyed(AppRollout, app)) is None:
            raise NotFound(f"app {app} has no rollout")
        return Follower(self._operations, self._ask_agent, app, rollout.app_version)

    async def repeated(self, app: str, request_id: str) -> Follower | None:
        """Return a follower of the rollout that an earlier try of this request began."""
        if len(request_id) > _REQUEST_ID_LENGTH:
            raise InvalidArgument(
                f"RequestId: give at most {_REQUEST_ID_LENGTH} characters", field="RequestId"
            )
        if not request_id:
            return None
        await self._operations.barrier.wait()
        number = followed_version(self._memory, app, request_id)
        return Follower(self._operations, self._ask_agent, app, number) if number else None

    async def begin(
        self,
        intent: Deploy | Edit | Rollback | ChangeSettings,
        patience: int,
        announce: Announce = unheard,
    ) -> Follower:
        """Start a deploy: validate it, and store its rollout and all objects but services.

        `patience` is how many seconds a service may make no progress; 0 uses the defaults.
        `announce` gets the notices of downtime before the first write, so the returned follower
        does not repeat them.
        """
        patience_of(patience)
        if follower := await self.repeated(intent.app.name, intent.request_id):
            return follower
        if isinstance(intent, Deploy) and intent.binds.not_uploaded:
            raise InvalidArgument(
                "the cluster does not have the files of"
                f" {', '.join(intent.binds.not_uploaded)}: deploy again to upload them",
                field="Binds",
            )
        before, _, plan = await self._write(intent, patience, announce)
        follower = self._follower(plan)
        follower.volumes = await asyncio.to_thread(_volume_rows, before, plan)
        return follower

    async def scale(self, app: str, request: ScaleRequest) -> ScaleWatch:
        """Change the number of replicas at once, even while a rollout is in progress."""
        timeout = patience_of(request.timeout)
        await self._operations.barrier.wait()
        intent = scale_intent(self._memory, app, request)
        worked = await urls_before(self._operations, intent)
        plan = (await self._write(intent, request.timeout)).plan
        plan = replace(plan, notices=(*intent.app.notices, *plan.notices))
        return ScaleWatch(self._operations, self._clock, plan, timeout, worked)

    async def _write(
        self, intent: Intent, patience: int, announce: Announce = unheard
    ) -> Planned:
        """Plan and write an intent. Return the plan, with the risks that are left to tell."""
        planned = await self._pipeline.plan(intent)
        writer = self._operations.writer
        first = planned.plan
        await writer.check_room(Group((*first.all_changes, *first.version_changes)))
        announced: set[str] = set()
        for _ in range(len(first.objects) + ATTEMPTS):
            plan = planned.plan
            risks = require_consent(self._memory, plan.risks, intent.confirmed)
            for notice in filter(is_downtime, warning_notices(plan.warnings)):
                if notice not in announced:
                    self._check_writable(planned.target)
                    announced.add(notice)
                    await announce(notice)
            if await uninterrupted(
                writer.write(partial(self._next_write, planned, first, patience))
            ):
                await self._record(intent, plan)
                return planned._replace(plan=replace(plan, objects=first.objects, risks=risks))
            planned = await self._pipeline.plan(intent)
        raise Conflict(f"another client keeps changing app {intent.app.name}; try again")

    def _follower(self, plan: DeployPlan) -> Follower:
        words = {Action.CREATE: "Created", Action.UPDATE: "Updated"}
        lines = (
            Progress(kind=step.kind, name=step.name, state=words[step.action], done=True)
            for step in plan.objects
            if step.changes
        )
        notices = tuple(filterfalse(is_downtime, plan.notices_of_rollout))
        app = plan.version.app
        number = plan.version.number
        follower = Follower(self._operations, self._ask_agent, app, number, notices, lines)
        follower.has_work = bool(plan.services)
        follower.records = AppRecords(self._operations, self._clock, app)
        return follower

    async def _record(self, intent: Intent, plan: DeployPlan) -> None:
        records = AppRecords(self._operations, self._clock, intent.app.name)
        if isinstance(intent, Deploy) and intent.origin is not None:
            await records.set_origin(intent.origin, intent.sensitive_files)
        if isinstance(intent, Deploy):
            await records.rebalance(intent.app.services.keys())
            await records.pin_written_volumes()

    def _check_writable(self, target: Target) -> None:
        """Raise if the app's present state refuses the intent."""
        if target.intent.is_from_git:
            check_wanted(self._memory, target.app.name, target.intent.request_id)
        if not isinstance(target.intent, Scale):
            check_admitted(self._memory, target.app.name, target.operation)
        if not target.intent.swap:
            check_unlocked(self._memory, target.app.name)
        if isinstance(target.intent, UpdateImages):
            check_update(self._memory, target.intent)

    def _next_write(
        self, planned: Planned, first: DeployPlan, patience: int
    ) -> tuple[Group, bool]:
        """Return the next transaction (empty if the plan is stale) and whether it is last."""
        (copy, target, plan), now = planned, self._clock.now()
        self._check_writable(target)
        is_of_settings = isinstance(target.intent, ChangeValues | ChangeDomains)
        if _state_of(self._memory, target) != _state_of(copy, target) or any(
            self._memory.find(change.object.id) != copy.find(change.object.id)
            for change in plan.version_changes
        ):
            return Group(()), False
        batch, is_all = _first_batch([step for step in plan.objects if step.changes])
        changes = [change for step in batch for change in step.changes]
        changes += plan.version_changes if is_all else ()
        is_new = insert(plan.version) in changes
        if is_new and plan.version.source != ENGINE_API:
            commit = target.deploy.commit if target.deploy else None
            changes += noting(self._memory, plan.version, current_caller(), commit)
        if is_all and isinstance(target.intent, Scale):
            changes = list(scaling(self._memory, changes, (s.spec for s in plan.services), now))
        elif is_all and (plan.services or not is_of_settings):
            whole = replace(plan, objects=first.objects)
            wanted = new_rollout(self._operations, target, whole, current_caller(), now)
            wanted = replace(wanted, timeout=patience)
            changes += recording(
                self._operations, wanted, plan, target.operation, is_new_version=is_new
            )
            changes += moving_routes(self._operations, target, plan)
            changes += adding_backends(self._memory, target, plan)
            changes += entering(self._memory, target.app.name, plan.first_starts, now)
            changes += target.intent.swap.change(self._memory) if target.intent.swap else ()
        if is_all and target.is_manual_edit:
            edits = (step.spec_change for step in plan.services)
            changes += recording_edits(
                self._memory,
                target.app.name,
                edits,
                current_caller(),
                now,
                edits_files=target.edits_files,
            )
        return Group(tuple(changes), f"deploy of {target.app.name}"), is_all


def _databases_to_upgrade(intent: Deploy) -> list[str]:
    """Return the services that may be PostgreSQL, if the deploy has `--upgrade-data`.

    That flag asks for their newest image, which an update leaves out because it does not
    convert the data.
    """
    services = intent.app.services.items() if intent.upgrade_data else ()
    return [name for name, service in services if may_be_postgres(container_of(service.spec))]


def _volume_rows(before: View, plan: DeployPlan) -> VolumeRows:
    return VolumeRows(before, [step.spec for step in plan.services])


def patience_of(seconds: int) -> timedelta:
    """Validate the `Timeout` of a request."""
    if not 0 <= seconds <= MAX_TIMEOUT:
        raise InvalidArgument(
            f"Timeout: give 0 to {MAX_TIMEOUT} seconds, not {seconds}", field="Timeout"
        )
    return timedelta(seconds=seconds)


def _state_of(view: View, target: Target) -> tuple[object, ...]:
    """Return the cluster state that a plan depends on, to detect a stale plan."""
    app = target.app
    names = {network.name for network in app.networks} | {
        payload.name for payload in app.secrets + app.configs
    }
    objects: list[Network | Secret | Config] = [
        *view.networks(),
        *view.secrets(),
        *view.configs(),
    ]
    named = [stored for stored in objects if stored.name in names]
    records = {record.id: record.version for record in records_of(view, PLAN_INPUTS, app.name)}
    return current_specs(view, app.name), named, records


def _first_batch(steps: list[ObjectStep]) -> tuple[list[ObjectStep], bool]:
    """Return the steps that fit in one transaction, and whether all of them did."""
    size = 0
    for count, step in enumerate(steps, start=1):
        size += sum(len(encode_object(change.object)) for change in step.changes)
        if size > _BATCH_BYTES or count > _BATCH_OBJECTS:
            return steps[:count], False
    return steps, True

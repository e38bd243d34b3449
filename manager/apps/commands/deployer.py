"""Starts deploys and rollbacks, and serves dry runs. Called by `manager.api.apps`.

Planning runs in a thread, on a copy of the cluster state: a large app takes seconds, and a
leader blocked that long loses its lease.
"""

import asyncio
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.intents.target import (
    Target,
    origin_of,
    project_target,
    version_target,
    with_reseeded_services,
)
from manager.apps.plan.canary.planning import automatic_notices, with_canaries
from manager.apps.plan.dry_run import forecast
from manager.apps.plan.ingress_ports import check_ingress_ports, with_present_domains
from manager.apps.plan.node_versions import check_node_versions
from manager.apps.plan.placement.plan import has_placement, paths_to_survey, with_placement
from manager.apps.plan.planner import Action, DeployPlan, ObjectStep, Planner
from manager.apps.plan.risks import deploy_risks
from manager.apps.plan.settings import SettingsPlan
from manager.apps.plan.start_checks import StartChecks
from manager.apps.plan.stop_notices import stop_notices
from manager.apps.records.app_records import AppRecords
from manager.apps.records.service_source import Applied, DeployedProject, ServiceSource
from manager.apps.records.settings import read_settings
from manager.apps.records.stored_compose_files import KeptFiles
from manager.apps.records.version_notes import noting
from manager.apps.records.versions import current_specs, rollback_version
from manager.apps.render.image_pinning import ImagePinner, with_credentials
from manager.apps.rollout.following import Follower
from manager.apps.rollout.recording import followed_version, new_rollout, recording
from manager.apps.volumes.external_volumes import missing_volumes
from manager.apps.volumes.host_path_query import survey_paths
from manager.apps.volumes.project_binds import ProjectBinds
from manager.apps.volumes.volume_options import changed_volumes
from manager.control.operations import Operations
from manager.control.plan_context import PlanContext, planning
from manager.control.store_writer import ATTEMPTS
from manager.keyed_kinds import PLAN_INPUTS, records_of
from manager.replication.notices import app_notices
from manager.store.codec import encode_object
from manager.store.tables import Tables, tables_of
from manager.view import View
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock, monotonic
from shoal.common.compose.stored_secrets import with_stored_secrets
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.apps import DeployRequest, Plan, Progress, RollbackRequest
from shoal.model.apps.compose_files import app_owner
from shoal.model.apps.project_binds import BindRoot
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.settings import without_values
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.changes import Create, Group, Update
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


class UnconfirmedRisks(Conflict):
    """The client must confirm risky changes first. Nothing was written."""

    def __init__(self, risks: tuple[RiskyChange, ...]) -> None:
        super().__init__("; ".join(risk.message for risk in risks))
        self.risks = risks


class Deployer:
    """Turns a deploy request into a target (the desired app), a plan and a stored rollout."""

    def __init__(self, operations: Operations, clock: Clock, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent

    async def project(self, app: str, request: DeployRequest) -> Target:
        """Return the deploy target for a project, with its images pinned."""
        request, source = await self._with_stored_secrets(app, request)
        try:
            spec, binds = await self._binds(app, request).resolved()
        except InvalidArgument as error:
            raise without_values(error, request.variables.stored) from None
        pinner = ImagePinner(self._memory, self._operations.me, self._ask_agent, request)
        target = await self.with_volumes_checked(project_target(self._memory, spec, request))
        target = replace(target, previous_origin=self._origin(app), binds=binds)
        target = replace(target, sources=dict.fromkeys(target.app.services, source))
        target = with_reseeded_services(self._memory, await pinner.pinned(target))
        specs = [service.spec for service in target.app.services.values()]
        warnings = await StartChecks(self._memory, self._ask_agent).port_warnings(specs)
        warned = replace(target.app, notices=(*target.app.notices, *warnings))
        return with_credentials(replace(target, app=warned), request.credentials)

    async def bind_roots(self, app: str, request: DeployRequest) -> list[BindRoot]:
        """Return the paths of the project whose files a deploy needs."""
        request, _ = await self._with_stored_secrets(app, request)
        return await self._binds(app, request).roots()

    async def _with_stored_secrets(
        self, app: str, request: DeployRequest
    ) -> tuple[DeployRequest, ServiceSource]:
        await self._operations.barrier.wait()
        names = read_settings(self._memory, self._operations.sealer, app).secret_names
        project = DeployedProject(request.written, request.variables)
        document = with_stored_secrets(request.document, app, names)
        return replace(request, document=document), ServiceSource(
            project, Applied(secrets=names)
        )

    def _binds(self, app: str, request: DeployRequest) -> ProjectBinds:
        return ProjectBinds(self._operations, self._ask_agent, app, request)

    def _origin(self, app: str) -> ProjectOrigin | None:
        if (stored := self._memory.keyed(AppOrigin, app)) is not None:
            return stored.origin
        return origin_of(KeptFiles(self._operations, self._clock).read(app_owner(app)))

    async def with_volumes_checked(self, target: Target) -> Target:
        """Check external volumes, waiting one heartbeat for newly created ones."""
        app = (await self._with_options_checked(target)).app
        wait = heartbeat_interval(self._memory.cluster()).total_seconds() + _REPORT_SECONDS
        deadline = monotonic() + wait
        while True:
            refusals, notices = missing_volumes(self._memory, app)
            if not refusals:
                return replace(target, app=replace(app, notices=(*app.notices, *notices)))
            if monotonic() > deadline:
                raise InvalidArgument.listing(refusals)
            await asyncio.sleep(1)

    async def _with_options_checked(self, target: Target) -> Target:
        """Check volume options. Rollbacks and existing mismatches only get a notice."""
        app = target.app
        specs = (service.spec for service in app.services.values())
        found = await changed_volumes(self._memory, specs, self._ask_agent)
        if refusals := [
            change.sentence for change in found if change.is_new and not target.restores
        ]:
            raise InvalidArgument.listing(refusals)
        notices = (*app.notices, *(change.sentence for change in found))
        return replace(target, app=replace(app, notices=notices))

    async def version(self, app: str, request: RollbackRequest) -> Target:
        """Return the deploy target for a rollback."""
        await self._operations.barrier.wait()
        version = rollback_version(self._memory, app, request.version)
        target = version_target(self._memory, version)
        target = replace(target, confirmed=request.confirmed, request_id=request.request_id)
        target = with_present_domains(self._memory, target)
        return with_credentials(await self._with_options_checked(target), request.credentials)

    async def mark_failed(self, app: str, number: str) -> None:
        """Mark a running app version as failed, so that later rollbacks avoid it."""

        def decide() -> tuple[Group, None]:
            version = self._memory.keyed(AppVersion, f"{app}/{number}")
            if version is None:
                raise NotFound(f"app {app} has no version {number}")
            failed = replace(version, state=VersionState.FAILED, updated_at=self._clock.now())
            return Group((Update(failed),), f"version {number} of {app} failed"), None

        await self._operations.writer.write(decide)

    async def dry_run(self, target: Target) -> Plan:
        """Return what a deploy would do, or raise the errors that it would raise."""
        copy, plan = await self._plan(target, is_dry_run=True)
        expected = await asyncio.to_thread(
            forecast, copy, plan, self._clock.now(), self._operations.ids
        )
        changes = await StartChecks(copy, self._ask_agent).with_obstacles(expected)
        canaries = await automatic_notices(copy, target, plan, self._ask_agent)
        details = (*plan.details, *canaries)
        notices = (*target.app.notices, *target.binds.details, *plan.notices, *details)
        return Plan(changes=changes, notices=notices, risks=plan.risks)

    def follow(self, app: str) -> Follower:
        """Return a follower of the app's newest rollout."""
        if (rollout := self._memory.keyed(AppRollout, app)) is None:
            raise NotFound(f"app {app} has no rollout")
        return Follower(self._operations, self._ask_agent, app, rollout.app_version)

    async def repeated(self, app: str, request_id: str) -> Follower | None:
        """Return a follower of the rollout that this request has begun before, if it has."""
        if len(request_id) > _REQUEST_ID_LENGTH:
            raise InvalidArgument(
                f"RequestId: give at most {_REQUEST_ID_LENGTH} characters", field="RequestId"
            )
        if not request_id:
            return None
        await self._operations.barrier.wait()
        number = followed_version(self._memory, app, request_id)
        return Follower(self._operations, self._ask_agent, app, number) if number else None

    async def begin(self, target: Target, patience: int) -> Follower:
        """Start a deploy: validate it, and store its rollout and all objects but services.

        `patience` is how many seconds a service may make no progress; 0 uses the defaults.
        """
        patience_of(patience)
        if follower := await self.repeated(target.app.name, target.request_id):
            return follower
        if target.binds.not_uploaded:
            raise InvalidArgument(
                "the cluster does not have the files of"
                f" {', '.join(target.binds.not_uploaded)}: deploy again to upload them",
                field="Binds",
            )
        copy, first = await self._plan(target)
        writer, plan = self._operations.writer, first
        await writer.check_room(Group((*first.all_changes, *first.version_changes)))
        for _ in range(len(first.objects) + ATTEMPTS):
            risks = tuple(r for r in plan.risks if r.message not in (target.confirmed or ()))
            if risks and target.confirmed is not None:
                raise UnconfirmedRisks(risks)
            next_write = partial(self._next_write, target, copy, plan, first, patience)
            if await uninterrupted(writer.write(next_write)):
                follower = self._follower(replace(plan, objects=first.objects, risks=risks))
                await self._record(target, plan)
                return follower
            copy, plan = await self._plan(target)
        raise Conflict(f"another client keeps changing app {target.app.name}; try again")

    def _follower(self, plan: DeployPlan) -> Follower:
        words = {Action.CREATE: "Created", Action.UPDATE: "Updated"}
        lines = (
            Progress(kind=step.kind, name=step.name, state=words[step.action], done=True)
            for step in plan.objects
            if step.changes
        )
        notices = (*plan.notices, *(risk.warning for risk in plan.risks))
        app, number = plan.version.app, plan.version.number
        follower = Follower(self._operations, self._ask_agent, app, number, notices, lines)
        follower.has_work = bool(plan.services)
        return follower

    async def _record(self, target: Target, plan: DeployPlan) -> None:
        records = AppRecords(self._operations, self._clock, target.app.name)
        if target.origin is not None:
            await records.set_origin(target.origin)
        if target.is_edit and target.change is None:
            await records.record_edits([step.spec_change for step in plan.services])

    def _next_write(
        self, target: Target, copy: Tables, plan: DeployPlan, first: DeployPlan, patience: int
    ) -> tuple[Group, bool]:
        """Return the next transaction (empty if the plan is stale) and whether it is last."""
        if _state_of(self._memory, target) != _state_of(copy, target) or any(
            self._memory.find(change.object.id) != copy.find(change.object.id)
            for change in plan.version_changes
            if target.change is not None
        ):
            return Group(()), False
        batch, is_all = _first_batch([step for step in plan.objects if step.changes])
        changes = [change for step in batch for change in step.changes]
        changes += plan.version_changes if is_all else ()
        if Create(plan.version) in changes and plan.version.source != ENGINE_API:
            changes += noting(self._memory, plan.version, current_caller(), target.commit)
        if is_all and (plan.services or target.change is None):
            whole, now = replace(plan, objects=first.objects), self._clock.now()
            wanted = new_rollout(self._operations, target, whole, current_caller(), now)
            wanted, is_new = replace(wanted, timeout=patience), Create(plan.version) in changes
            changes.append(recording(self._operations, wanted, is_new_version=is_new))
        return Group(tuple(changes), f"deploy of {target.app.name}"), is_all

    async def _plan(
        self, target: Target, *, is_dry_run: bool = False
    ) -> tuple[Tables, DeployPlan]:
        objects, now = self._memory.objects(), self._clock.now()
        sealer, ids = self._operations.sealer, self._operations.ids
        before = await asyncio.to_thread(tables_of, objects)
        settings = await SettingsPlan.of(before, self._operations, self._ask_agent, target)
        copy, target = settings.view, settings.target

        def plan() -> DeployPlan:
            notices = check_ingress_ports(copy, target, is_admin=not caller_is_limited())
            made = settings.added_to(Planner(copy, target, sealer, now, ids).plan(), now)
            stops = stop_notices(copy, target, made)
            copies = app_notices(copy, [step.spec_change for step in made.services])
            made = replace(made, notices=(*made.notices, *notices, *stops, *copies))
            return replace(made, risks=deploy_risks(copy, target, made.services))

        planned = await asyncio.to_thread(plan)
        with planning(PlanContext(is_dry_run, target.credentials)):
            await self._operations.writer.admit(planned.all_changes)
            await settings.check_privileges(planned)
            await settings.check_borders(planned)
        await check_node_versions(self._memory, planned, self._ask_agent)
        planned = await self._placed(copy, target, planned)
        operations, ask = self._operations, self._ask_agent
        return before, await with_canaries(copy, target, planned, operations, ask, now)

    async def _placed(self, copy: Tables, target: Target, plan: DeployPlan) -> DeployPlan:
        """Add host path placement to the plan.

        A deployer cannot change services with host paths, and gets no information about them.
        """
        if not has_placement(copy, target):
            return plan
        paths = () if caller_is_limited() else paths_to_survey(copy, target, plan)
        survey = await survey_paths(copy, self._ask_agent, paths)
        me, now = self._operations.me, self._clock.now()
        return await asyncio.to_thread(with_placement, copy, target, plan, survey, me, now)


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

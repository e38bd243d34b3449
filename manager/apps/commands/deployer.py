"""Takes a change of an app from its request to a dry run, or to a rollout to follow.

`request_intents` makes the intent, and `plan_writer` stores its plan.
"""

import asyncio
from collections.abc import Sequence
from datetime import timedelta

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.commands.plan_writer import Announce, PlanWriter, unheard
from manager.apps.commands.request_intents import RequestIntents
from manager.apps.commands.scale import ScaleWatch, urls_before
from manager.apps.compose.app_spec import AppSpec
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.history.versions import followed_version
from manager.apps.intents.kinds import (
    ChangeSettings,
    ChangeValues,
    Deploy,
    Edit,
    Intent,
    Rollback,
)
from manager.apps.intents.scale import scale_intent
from manager.apps.plan.canary.planning import automatic_notices
from manager.apps.plan.dry_run import forecast
from manager.apps.plan.pipeline import Pipeline
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.start_checks import StartChecks
from manager.apps.plan.steps import Action
from manager.apps.rollout.following import Follower
from manager.apps.volumes.converted_binds import ConvertedBinds
from manager.apps.volumes.volume_rows import VolumeRows
from manager.cluster_objects.operations import ClusterOperations
from manager.state.mixed_versions import require_managers_of
from manager.state.view import View
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import (
    DeployRequest,
    Plan,
    Progress,
    RollbackRequest,
)
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.warnings import warning_notices
from shoal.model.changes import Change
from shoal.model.compose.jobs import has_jobs
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.rollouts import AppRollout

MAX_TIMEOUT = 7 * 24 * 3600
_REQUEST_ID_LENGTH = 64


class Deployer:
    """Turns a request into an intent, and that into a plan and a stored rollout."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, ask_agent: AskAgent
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent
        self._pipeline = Pipeline(operations, clock, ask_agent)
        self._intents = RequestIntents(operations, ask_agent)
        self._writer = PlanWriter(operations, clock, self._pipeline)

    async def project(
        self, app: str, request: DeployRequest, settings: View | None = None
    ) -> Deploy:
        """Return the intent to deploy a project, with its images pinned.

        `settings` is the cluster with the app's settings, if the deploy is to store them.
        """
        # COMPAT(peer 0.8): Its managers find no jobs in the stored files.
        if has_jobs(request.document):
            require_managers_of(self._memory, "0.9.0", "the Compose key `jobs`")
        return await self._intents.project(app, request, settings or self._memory)

    async def version(self, app: str, request: RollbackRequest) -> Rollback:
        """Return the intent of a rollback."""
        return await self._intents.version(app, request)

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
            dict.fromkeys(
                (*binds.earlier_warnings, *plan.warnings, *plan.downtime, *expected.warnings)
            )
        )
        rows = await asyncio.to_thread(_volume_rows, copy, plan)
        shown = Plan(
            changes=changes,
            volumes=await asyncio.to_thread(
                rows.planned, expected.later, intent.app.external_volumes
            ),
            notices=(*notices, *map(str, warning_notices(warnings))),
            warnings=warnings,
            risks=plan.risks,
            images_from=target.deploy.taken.source
            if target.deploy and target.deploy.taken
            else None,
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
        before, _, plan = await self._writer.write(intent, patience, announce)
        follower = self._follower(plan)
        follower.volumes = await asyncio.to_thread(_volume_rows, before, plan)
        return follower

    async def scale(self, app: str, request: ScaleRequest) -> ScaleWatch:
        """Change the number of replicas at once, even while a rollout is in progress."""
        timeout = patience_of(request.timeout)
        await self._operations.barrier.wait()
        intent = scale_intent(self._memory, app, request)
        worked = await urls_before(self._operations, intent)
        plan = (await self._writer.write(intent, request.timeout)).plan
        plan = replace(plan, notices=(*intent.app.notices, *plan.notices))
        return ScaleWatch(self._operations, self._clock, plan, timeout, worked)

    def _follower(self, plan: DeployPlan) -> Follower:
        words = {Action.CREATE: "Created", Action.UPDATE: "Updated"}
        lines = (
            Progress(kind=step.kind, name=step.name, state=words[step.action], done=True)
            for step in plan.objects
            if step.changes
        )
        notices = plan.notices_of_rollout
        app = plan.version.app
        number = plan.version.number
        follower = Follower(self._operations, self._ask_agent, app, number, notices, lines)
        follower.has_work = bool(plan.services)
        follower.records = AppRecords(self._operations, self._clock, app)
        return follower


def _volume_rows(before: View, plan: DeployPlan) -> VolumeRows:
    return VolumeRows(before, [step.spec for step in plan.services])


def patience_of(seconds: int) -> timedelta:
    """Validate the `Timeout` of a request."""
    if not 0 <= seconds <= MAX_TIMEOUT:
        raise InvalidArgument(
            f"Timeout: give 0 to {MAX_TIMEOUT} seconds, not {seconds}", field="Timeout"
        )
    return timedelta(seconds=seconds)

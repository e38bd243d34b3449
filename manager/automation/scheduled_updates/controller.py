"""Begins the scheduled updates that the decider has started, as `shoal update` would."""

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.image_update import FailedLookups, update_intent
from manager.apps.history.versions import followed_version
from manager.apps.intents.kinds import UpdateImages
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.automation.scheduled_updates.decider import decide, ended, must_wait, narrowed
from manager.backup.volumes.rollout_backups import why_no_backup
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.controller_runner import Context
from manager.orchestration.tasks.readiness import readiness_of, waiting_of
from manager.state.sidecars import linked_specs
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import UpdateRequest
from shoal.model.apps.updates import ScheduledUpdates, UpdateAttempt
from shoal.model.apps.versions import short_name
from shoal.model.changes import Group, Update
from shoal.model.errors import ClusterError, FailedPrecondition, PermissionDenied
from shoal.model.shoal_labels import UPDATE_SCHEDULE

_LONGEST_SLEEP = 300.0
"""A correction of the clock delays a run by at most this many seconds."""


class ScheduledUpdater:
    """The leader's controller. A new leader repeats an attempt that has no rollout yet."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, context: Context, ask_agent: AskAgent
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._context = context
        self._ask_agent = ask_agent

    async def reconcile(self) -> float | None:
        view, now = self._view, self._clock.now()
        decision = decide(view, now, self._operations.ids)
        if decision.groups:
            await self._context.commit.write(decision.groups)
            return 0
        for record in view.all_keyed(ScheduledUpdates):
            attempt = record.attempt
            if attempt and not followed_version(view, record.app, attempt.request_id):
                self._context.jobs.start(
                    record.app, partial(self._attempt, record.app, attempt)
                )
        if decision.wake_at is None:
            return None
        return min((decision.wake_at - now).total_seconds(), _LONGEST_SLEEP)

    async def _attempt(self, app: str, attempt: UpdateAttempt) -> None:
        view, error = self._view, ""
        skipped: Collection[str] = ()
        others: tuple[str, ...] = ()
        try:
            skipped = await self._begin(app, attempt)
        except UnconfirmedRisks as risks:
            error = f"it has a risky change, which a schedule never accepts: {risks}"
        except FailedLookups as failure:
            error = str(failure)
            others = tuple(name for name in attempt.services if name not in failure.held)
        except ClusterError as refusal:
            error = str(refusal)
        await self._operations.barrier.wait()
        record = view.keyed(ScheduledUpdates, app)
        if (
            not record
            or record.attempt != attempt
            or followed_version(view, app, attempt.request_id)
        ):
            return
        if error and must_wait(view, app):  # a user was faster, so the run stays due
            record = replace(record, attempt=None)
        elif 0 < len(others) < len(attempt.services):
            record = narrowed(
                view, record, replace(attempt, services=others), self._clock.now(), error
            )
        else:
            record = ended(
                view, record, self._clock.now(), error, is_refused=True, skipped=skipped
            )
        await self._context.commit.write([Group((Update(record),), "update ended")])

    async def _begin(self, app: str, attempt: UpdateAttempt) -> Collection[str]:
        """Store the rollout, if a tag has moved. Return the services with rejected images."""
        specs = (
            service.spec
            for service in filter(None, map(self._view.service_named, attempt.services))
        )
        keys = tuple(short_name(spec) for spec in specs if UPDATE_SCHEDULE in spec.labels)
        if not keys:
            return ()
        request = UpdateRequest(services=keys, request_id=attempt.request_id)
        intent = await update_intent(
            self._operations, self._ask_agent, app, request, is_scheduled=True
        )
        if intent.app.services:
            await self._check(intent)
            await Deployer(self._operations, self._clock, self._ask_agent).begin(intent, 0)
        return intent.skipped

    async def _check(self, intent: UpdateImages) -> None:
        view = self._view
        if why := why_no_backup(view, intent.app.name):
            raise FailedPrecondition(f"it requires a backup, but {why}")
        for service in filter(None, map(view.service_named, intent.based_on)):
            spec = service.spec
            waiting = readiness_of(view, service).without(waiting_of(view, service)).blocked
            if waiting is not None and waiting.node_id is None:  # the image would get the blame
                raise FailedPrecondition(
                    f"service {short_name(spec)} waits for a node: {waiting.status.err}"
                )
            # Only an admin can label a privileged service, but a deployer can depend on one.
            if UPDATE_SCHEDULE in spec.labels or spec.name not in intent.checked:
                continue
            for other in (spec, *linked_specs(view, spec)):
                if await self._operations.checks.privileges(other):
                    raise PermissionDenied(
                        f"the job {short_name(spec)} would get the new image too, but it is"
                        f" privileged: an admin must give it the label {UPDATE_SCHEDULE}"
                    )

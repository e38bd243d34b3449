"""Follows services that were just scaled. It writes none, so a deploy goes on beside it."""

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.intents.kinds import Scale
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.first_starts import overdue_failures
from manager.apps.rollout.lifecycle.ending import Ending, left_to_other_change, unanswered
from manager.apps.rollout.lifecycle.owed_urls import is_alone, noting_urls
from manager.apps.rollout.reporting.progress import (
    POLL_SECONDS,
    REST_SECONDS,
    ProgressLines,
    Send,
)
from manager.apps.rollout.reporting.wording import failure_of, progress_of
from manager.apps.rollout.working_urls import working_now
from manager.apps.verdict.policy import SCALE
from manager.apps.verdict.verdict import Waiting, Working
from manager.apps.verdict.watcher import Watcher
from manager.cluster_objects.operations import ClusterOperations
from manager.state.serving import count_tasks
from manager.state.view import is_stopped
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import DeployEvent, Progress, ServiceFailure, Verdict
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import WarningKind, warning_notices
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.changes import Group
from shoal.model.defaults import replicas_of
from shoal.model.errors import ClusterError
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service, Task
from shoal.model.rollouts import OwedUrls, Phase, Trouble

_UID = "scale"
"""It is not in the app's record."""


async def urls_before(operations: ClusterOperations, intent: Scale) -> OwedUrls:
    """Return the URLs that a scale upwards must not break, or that one to 0 makes owed."""
    view, app = operations.memory, intent.app.name
    is_at_stake = any(
        count is not None and count != present and not 0 < count < present
        for name, count in intent.replicas.items()
        if (service := view.service_named(name)) is not None
        for present in [replicas_of(service.spec)]
    )
    return await working_now(operations, app) if is_at_stake else OwedUrls()


class ScaleWatch:
    """Waits until the services of a written `Scale` have their tasks."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        plan: DeployPlan,
        timeout: timedelta,
        worked: OwedUrls,
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._plan = plan
        self._worked = worked
        self._seconds = int(timeout.total_seconds())
        self._watcher = Watcher(self._memory, replace(SCALE, timeout=timeout))
        self._error = ""
        self._ended: dict[str, Progress] = {}
        self._failures: list[ServiceFailure] = []

    async def run(self, send: Send) -> None:
        """Send the plan's notices, progress events, and the verdict."""
        downtime = warning_notices(self._plan.downtime, WarningKind.DOWNTIME)
        for notice in (*downtime, *self._plan.notices_of_rollout):
            await send(DeployEvent.of(notice))
        lines, steps = ProgressLines(send), self._plan.services
        reduces = any(_added(step) < 0 for step in steps)
        try:
            if reduces:
                await self._owe_urls()
            await self._await_tasks(lines)
            if not self._failures:
                await self._check_responses(lines, reduces=reduces)
        except ClusterError as error:
            self._error = f"{error}; the replicas are stored, so run the command again to check"
        await send(DeployEvent(verdict=self._verdict()))

    async def _await_tasks(self, lines: ProgressLines) -> None:
        steps = self._plan.services
        with self._memory.woken_by(Service, Task) as changed:
            while True:
                changed.clear()
                shown = [self._ended.get(short_name(s.spec)) or self._look(s) for s in steps]
                self._ended = {line.name: line for line in shown if line.done}
                await lines.show(shown, self._watcher.new_advice())
                if len(self._ended) == len(steps):
                    break
                await asyncio.sleep(REST_SECONDS)
                await wait_for_event(changed, POLL_SECONDS)

    async def _check_responses(self, lines: ProgressLines, *, reduces: bool) -> None:
        """Another command that is changing the app has the last word."""
        app = self._plan.version.app
        if reduces or not is_alone(self._memory, app, _UID):
            await lines.show((), left_to_other_change(self._memory, app, _UID))
            return
        raised = [step.spec.name for step in self._plan.services if _added(step) > 0]
        ending = Ending(app, _UID, raised, self._worked, self._seconds)
        self._failures += await unanswered(self._operations, ending, lines)
        if self._failures:
            await self._owe_urls()

    async def _owe_urls(self) -> None:
        def decide() -> tuple[Group, None]:
            changes = noting_urls(self._memory, self._plan.version.app, self._worked)
            return Group(changes, "URLs noted"), None

        if self._worked.working:
            await self._operations.writer.write(decide)

    def _look(self, step: ServiceStep) -> Progress:
        view, now, name = self._memory, self._clock.now(), short_name(step.spec)
        if (service := view.service_named(step.spec.name)) is None:
            return self._failed(name, Trouble("it was removed meanwhile"), "")
        look = self._watcher.look(service, now)
        if isinstance(look, Waiting):
            return progress_of(name, Phase.WATCHING, "Scaling", look.detail)
        if isinstance(look, Working):
            word = "Running" if step.action is Action.KEEP else "Scaled"
            word = "Stopped" if is_stopped(view, service) else word
            desired = look.tasks.desired
            return progress_of(name, Phase.SUCCEEDED, word, f"{desired}/{desired}")
        if overdue := overdue_failures(view, [look], now):
            self._failures += overdue
            return progress_of(name, Phase.FAILED, "Error", look.trouble.message)
        counts = count_tasks(view, service)
        stands = f"{counts.running} of {counts.desired} tasks running"
        return self._failed(name, look.trouble, f"{name} keeps its new replicas: {stands}")

    def _failed(self, name: str, trouble: Trouble, outcome: str) -> Progress:
        self._failures.append(failure_of(name, trouble, outcome))
        return progress_of(name, Phase.FAILED, "Error", trouble.message)

    def _verdict(self) -> Verdict:
        app, steps = self._plan.version.app, self._plan.services
        changed = any(step.action is not Action.KEEP for step in steps)
        counts = ", ".join(
            f"{short_name(spec)}={'auto' if active_scale_settings(spec) else replicas_of(spec)}"
            for spec in (step.spec for step in steps)
        )
        summary = f"Scaled {app}: {counts}" if changed else f"No changes: {app} has {counts}"
        if failed := [failure.service for failure in self._failures]:
            summary = f"the scaling of {app} has failed: {first_names(failed, 5)} failed"
        elif self._error:
            summary = f"the scaling of {app} was not checked: {self._error}"
        return Verdict(
            succeeded=not (failed or self._error),
            changed=changed,
            summary=summary,
            status=app_status(self._memory, app, self._operations.me),
            failures=tuple(self._failures),
        )


def _added(step: ServiceStep) -> int:
    return replicas_of(step.spec) - replicas_of(step.before.spec) if step.before else 0

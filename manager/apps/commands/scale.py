"""Follows services that were just scaled. It writes nothing, so a deploy goes on beside it."""

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.first_starts import overdue_failures
from manager.apps.rollout.reporting.progress import (
    POLL_SECONDS,
    REST_SECONDS,
    ProgressLines,
    Send,
)
from manager.apps.rollout.reporting.wording import failure_of, progress_of
from manager.apps.verdict.policy import SCALE
from manager.apps.verdict.verdict import Waiting, Working
from manager.apps.verdict.watcher import Watcher
from manager.operations.operations import Operations
from manager.state.serving import count_tasks
from manager.state.view import is_stopped
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import DeployEvent, Progress, ServiceFailure, Verdict
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.defaults import replicas_of
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service, Task
from shoal.model.rollouts import Phase, Trouble


class ScaleWatch:
    """Waits until the services of a written `Scale` have their tasks."""

    def __init__(
        self, operations: Operations, clock: Clock, plan: DeployPlan, timeout: timedelta
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._plan = plan
        self._watcher = Watcher(self._memory, replace(SCALE, timeout=timeout))
        self._ended: dict[str, Progress] = {}
        self._failures: list[ServiceFailure] = []

    async def run(self, send: Send) -> None:
        """Send the plan's notices, progress events, and the verdict."""
        for notice in self._plan.notices_of_rollout:
            await send(DeployEvent(notice=notice))
        lines, steps = ProgressLines(send), self._plan.services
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
        await send(DeployEvent(verdict=self._verdict()))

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
        return Verdict(
            succeeded=not failed,
            changed=changed,
            summary=summary,
            status=app_status(self._memory, app, self._operations.me),
            failures=tuple(self._failures),
        )

"""Follows services that were just scaled. It writes nothing, so a deploy goes on beside it."""

import asyncio
from datetime import datetime, timedelta

from manager.apps.api_views.app import app_status
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.reporting.progress import (
    POLL_SECONDS,
    REST_SECONDS,
    ProgressLines,
    Send,
)
from manager.apps.rollout.reporting.wording import failure_of, progress_of, task_detail
from manager.apps.rollout.slow_starts import SlowStartWatch
from manager.apps.services.alarm import Alarm
from manager.apps.services.service_watch import look_at, new_watch
from manager.operations.operations import Operations
from manager.orchestration.tasks.readiness import IN_PROGRESS, PAUSED, Readiness, update_state
from manager.state.serving import count_tasks
from manager.state.view import is_stopped
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import DeployEvent, Progress, ServiceFailure, Verdict
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.defaults import replicas_of, update_rule
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service, Task
from shoal.model.rollouts import Phase, Trouble, Watch
from shoal.model.states import FailureAction, UpdateState


class ScaleWatch:
    """Waits until the services of a written `Scale` have their tasks."""

    def __init__(
        self, operations: Operations, clock: Clock, plan: DeployPlan, timeout: timedelta
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._plan = plan
        self._timeout = timeout
        self._watches: dict[tuple[str, int], Watch] = {}
        self._ended: dict[str, Progress] = {}
        self._failures: list[ServiceFailure] = []
        self._slow_starts = SlowStartWatch(self._memory)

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
                await lines.show(shown)
                if len(self._ended) == len(steps):
                    break
                await asyncio.sleep(REST_SECONDS)
                await wait_for_event(changed, POLL_SECONDS)
        await send(DeployEvent(verdict=self._verdict()))

    def _look(self, step: ServiceStep) -> Progress:
        view, now, name = self._memory, self._clock.now(), short_name(step.spec)
        if (service := view.service_named(step.spec.name)) is None:
            return self._failed(name, Trouble("it was removed meanwhile"), "")
        key = (name, service.spec_version)
        watch = self._watches.get(key) or new_watch(view, service, now)
        watch, tasks, is_settled = look_at(
            view, service, watch, Alarm(view, now), self._timeout
        )
        self._watches[key] = watch
        counts, state = count_tasks(view, service), update_state(service)
        # Which spec the tasks have is the update's concern.
        steady = counts.running - _about_to_crash(service, tasks, now)
        is_enough = state in (*IN_PROGRESS, *PAUSED) and steady >= counts.desired
        if is_settled or is_enough:
            word = "Running" if step.action is Action.KEEP else "Scaled"
            word = "Stopped" if is_stopped(view, service) else word
            desired = tasks.desired
            return progress_of(name, Phase.SUCCEEDED, word, f"{desired}/{desired}")
        rolls_back = update_rule(service.spec).failure_action is FailureAction.ROLLBACK
        if watch.trouble is not None and not (state is UpdateState.UPDATING and rolls_back):
            stands = f"{counts.running} of {counts.desired} tasks running"
            outcome = f"{name} keeps its new replicas: {stands}"
            return self._failed(name, watch.trouble, outcome)
        timeout = self._timeout.total_seconds()
        if overdue := self._slow_starts.all_overdue([service], timeout, now):
            self._failures += overdue
            return progress_of(name, Phase.FAILED, "Error", overdue[0].message)
        return progress_of(name, Phase.WATCHING, "Scaling", task_detail(tasks, service))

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


def _about_to_crash(service: Service, tasks: Readiness, now: datetime) -> int:
    """Count the tasks of a spec that has crashed, which have not run for the monitor period."""
    ages = (abs(now - task.reported_at) for task in tasks.running)  # a clock may be ahead
    return sum(age < update_rule(service.spec).monitor for age in ages) if tasks.crashed else 0

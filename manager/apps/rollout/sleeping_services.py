"""Wakes a sleeping service before a deploy replaces its tasks.

Without an old task there is no rolling update, so nothing to roll back to and no canary.
"""

from datetime import datetime, timedelta
from functools import partial

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.service_writer import ServiceWriter
from manager.control.waking import waking
from manager.orchestration.orchestrator.slots import ended_by_itself
from manager.replicas import is_asleep
from manager.serving import gets_requests
from manager.view import View
from shoal.common.clock import Clock
from shoal.model.defaults import WAKE_SECONDS
from shoal.model.ids import TaskID


class OldVersionWake:
    """Starts the old version of one service, if it is asleep."""

    def __init__(self, view: View, writer: ServiceWriter, clock: Clock) -> None:
        self._view = view
        self._writer = writer
        self._clock = clock
        self._give_up_at: datetime | None = None
        self._earlier: set[TaskID] = set()

    async def is_pending(self, step: ServiceStep) -> bool:
        """Wake the service; return whether the step must still wait for its task.

        The wait ends at the first failure, because the deploy may be the fix.
        """
        view, now = self._view, self._clock.now()
        service = view.service_named(step.spec.name)
        if service is None or step.action is not Action.UPDATE:
            return False
        if is_asleep(view, service) and step.replaces_tasks:
            self._earlier = {task.id for task in view.tasks_of_service(service.id)}
            self._give_up_at = now + timedelta(seconds=WAKE_SECONDS)
            await self._writer.commit(partial(waking, view, service.id, "a deploy began", now))
        if self._give_up_at is None or now >= self._give_up_at:
            return False
        return not any(
            gets_requests(view, task) or ended_by_itself(task) or task.status.err
            for task in view.tasks_of_service(service.id)
            if task.id not in self._earlier
        )

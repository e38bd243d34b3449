"""The leader's controller that carries out stored rollouts, each in a job of its own."""

from functools import partial

from manager.agents.node_queries import AskAgent
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.controller_runner import Context
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.model.rollouts import AppRollout


class Rollouts:
    """Starts a job for each running rollout."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, ask_agent: AskAgent, context: Context
    ) -> None:
        self._operations = operations
        self._clock = clock
        self._ask_agent = ask_agent
        self._context = context

    async def reconcile(self) -> float | None:
        for rollout in self._operations.memory.all_keyed(AppRollout):
            if rollout.is_running:
                self._context.jobs.start(rollout.uid, partial(self._drive, rollout))
        return None

    async def _drive(self, rollout: AppRollout) -> None:
        await import_in_thread("manager.apps.rollout.driver")
        from manager.apps.rollout.driver import Driver

        is_active = self._context.is_active
        await Driver(self._operations, self._clock, self._ask_agent, rollout, is_active).run()

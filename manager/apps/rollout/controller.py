"""The controller that carries out stored rollouts, each in a job of its own.

The leader does that. While the leader is of a version without stored rollouts, the manager that
received the request does.
"""

from collections.abc import Callable
from functools import partial

from manager.agents.node_queries import AskAgent
from manager.operations.operations import Operations
from manager.orchestration.controller_runner import Context
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.model.rollouts import AppRollout

_LEADER_CHECK_SECONDS = 1.0


class Rollouts:
    """Starts a job for each running rollout that this manager is in charge of."""

    def __init__(
        self, operations: Operations, clock: Clock, context: Context, ask_agent: AskAgent
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._context = context
        self._ask_agent = ask_agent

    async def reconcile(self) -> float | None:
        """Run on the leader."""
        for rollout in self._running():
            self._start(rollout, self._context.is_active)
        return None

    async def reconcile_for_old_leader(self) -> float | None:
        """Run on every manager."""
        # COMPAT(peer 0.2): A leader before 0.3 ignores stored rollouts, so the manager that
        # received one runs it.
        received = [r for r in self._running() if r.manager == self._operations.me]
        for rollout in received if self._memory.has_old_leader else ():
            self._start(rollout, partial(self._stands_in, rollout.app, self._memory.epoch))
        return _LEADER_CHECK_SECONDS if received else None  # an election changes no object

    def _stands_in(self, app: str, epoch: int) -> bool:
        memory, rollout = self._memory, self._memory.keyed(AppRollout, app)
        is_same_leader = memory.has_old_leader and memory.epoch == epoch
        return is_same_leader and (rollout is None or rollout.manager == self._operations.me)

    def _running(self) -> list[AppRollout]:
        return [rollout for rollout in self._memory.all_keyed(AppRollout) if rollout.is_running]

    def _start(self, rollout: AppRollout, is_in_charge: Callable[[], bool]) -> None:
        async def job() -> None:
            await import_in_thread("manager.apps.rollout.driver")
            from manager.apps.rollout.driver import Driver

            await Driver(
                self._operations, self._clock, rollout, is_in_charge, self._ask_agent
            ).run()

        self._context.jobs.start(rollout.uid, job)

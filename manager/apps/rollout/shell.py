"""Makes the writes that a rollout's `step` asks for, with the rights of the current caller."""

from collections import defaultdict
from datetime import datetime
from functools import partial

from manager.apps.rollout.canary.gate import CanaryGate
from manager.apps.rollout.pace.surge import surging
from manager.apps.rollout.service_stops import giving_up
from manager.apps.rollout.spec_writer import SpecWriter
from manager.apps.rollout.states import Effect, Rollout, States, Write
from manager.apps.rollout.step import step
from manager.cluster_objects.waking import waking
from manager.state.view import View
from shoal.common.clock import Clock
from shoal.model.errors import ClusterError, Conflict, Unavailable
from shoal.model.objects import Service


class Shell:
    """Advances one rollout. It keeps nothing but the last step's `states` and `wake_at`."""

    def __init__(
        self,
        view: View,
        clock: Clock,
        writer: SpecWriter,
        rollout: Rollout,
        states: States,
        gate: CanaryGate | None = None,
    ) -> None:
        self._view = view
        self._clock = clock
        self._writer = writer
        self._gate = gate
        self.rollout = rollout
        self.states = states
        self.wake_at: datetime | None = None

    async def advance(self) -> None:
        """Take steps until one asks for no write. Safe to retry after `Unavailable`."""
        outcomes = defaultdict[str, dict[Effect, ClusterError | None]](dict)

        def decide() -> list[Write]:
            view, now = self._view, self._clock.now()
            writes, self.states, self.wake_at = step(
                view, self.rollout, self.states, now, outcomes
            )
            return writes

        self._writer.check_current()
        writes = decide()
        while writes:
            try:
                for write in writes:
                    outcomes[write.step.spec.name][write.effect] = await self._refusal(write)
            finally:  # a rollout that stops here still reports what it has written
                writes = decide()

    async def _refusal(self, write: Write) -> ClusterError | None:
        try:
            await self._write(write)
        except ClusterError as error:
            if isinstance(error, Unavailable | Conflict) or write.effect is Effect.END_CANARY:
                raise
            return error
        return None

    async def _write(self, write: Write) -> None:
        writer, gate, planned = self._writer, self._gate, write.step
        match write.effect:
            case Effect.APPLY:
                await writer.apply(planned)
            case Effect.REMOVE if planned.before:
                await writer.remove(planned.before)
            case Effect.RESTORE_CREDENTIALS:
                await writer.restore_credentials(planned)
            case Effect.RESTORE:
                await writer.restore(planned)
            case Effect.CLEAR_ROLLBACK:
                await writer.clear_rollback(planned)
            case Effect.BEGIN_CANARY if gate:
                await gate.begin(planned)
            case Effect.END_CANARY if gate:
                await gate.end(planned, write.failure)
            case _:
                if write.service is not None:
                    await self._write_present(write.effect, write.service)

    async def _write_present(self, effect: Effect, service: Service) -> None:
        """Make a write that concerns the service as the step has seen it."""
        writer = self._writer
        match effect:
            case Effect.ROLL_BACK:
                await writer.roll_back(service)
            case Effect.SURGE:
                await writer.hasten(service, partial(surging, self._view))
            case Effect.RELEASE_NETWORKS:
                await writer.release_networks(service)
            case Effect.GIVE_UP_JOB:
                await writer.commit(lambda: giving_up(self._view, service, self._clock.now()))
            case Effect.WITHDRAW:
                await writer.remove(service)
            case Effect.WAKE:
                now = self._clock.now()
                await writer.commit(
                    partial(waking, self._view, service.id, "a deploy began", now)
                )
            case _:
                pass  # a step without a canary gate or an old service has nothing to write

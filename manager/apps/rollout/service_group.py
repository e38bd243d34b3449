"""Advances the services of a deploy or a start together, in the order that they need."""

from collections.abc import Iterable

from manager.apps.plan.canary.live_changes import (
    deferred_services,
    is_undone_by_abort,
    with_dependencies,
)
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.address_budget import AddressBudget
from manager.apps.rollout.member_turns import member_turns
from manager.apps.rollout.service_rollout import ServiceRollout
from manager.apps.rollout.service_writer import ServiceWriter
from manager.apps.specs.service_watch import Trouble
from manager.orchestration.orchestrator.fallback import earlier_working_spec
from manager.orchestration.orchestrator.slots import compare_specs
from manager.view import View, is_stopped
from shoal.common.clock import Clock
from shoal.model.canary.records import NOT_PROMOTED
from shoal.model.rollouts import Phase
from shoal.model.volumes.data_mounts import Storage, data_mounts

_BUSY = (Phase.CANARY, Phase.REMOVING, Phase.WATCHING)


class ServiceGroup:
    """The services of one request.

    Attributes:
        is_done: all have succeeded or failed.
        is_held: none can go on until a canary is promoted or aborted.
    """

    def __init__(
        self,
        view: View,
        writer: ServiceWriter,
        clock: Clock,
        services: Iterable[ServiceRollout],
    ) -> None:
        self._view = view
        self._writer = writer
        self.services = {service.step.spec.name: service for service in services}
        self.is_done = self.is_held = False
        self._holding = [service for service in self.services.values() if service.holds]
        steps = {name: service.step for name, service in self.services.items()}
        needed = with_dependencies(steps, (held.step.spec.name for held in self._holding))
        for name in needed:
            self.services[name].precedes_promotion = True
        self._deferred = deferred_services(steps, needed) if needed else set()
        self._is_urgent = any(step.is_at_once for step in steps.values())
        self._turns = member_turns(view, clock, self.services)

    async def advance(self) -> None:
        """Advance each service by one step. Safe to retry after `Unavailable`."""
        services = self.services.values()
        before = [service.phase for service in services]
        watched = (service.step for service in services if service.phase is Phase.WATCHING)
        budget = AddressBudget(self._view, watched)
        self._writer.check_current()
        self._give_up_failed_hold()  # a new leader must know why a dependency rolls back
        for turns in self._turns:
            turns.look(is_busy=any(phase in _BUSY for phase in before))
        down = {name for turns in self._turns for name in turns.down}
        for name, service in sorted(self.services.items(), key=lambda s: s[0] not in down):
            if service.phase is not Phase.WAITING:
                await service.advance(self.services, budget)
            elif self._awaits_promotion(name):
                service.show("Waiting", "for the canary to be promoted")
            elif not (self._awaits_removals(service) or self._awaits_storage(service)):
                await service.advance(self.services, budget)
        self._give_up_failed_hold()
        phases = [service.phase for service in services]
        is_stuck = phases == before and not any(phase in _BUSY for phase in phases)
        is_stuck = is_stuck and not any(turns.is_waiting for turns in self._turns)
        refused = [s for s in services if s.phase is Phase.WAITING and s.refusal]
        self.is_held = is_stuck and Phase.HELD in phases
        self.is_done = all(service.progress.done for service in services)
        for service in refused if is_stuck else ():
            if service.precedes_promotion or not self.is_held:
                service.fail(Trouble(service.refusal))
        self.is_held = self.is_held and not any(s.progress.failed for s in refused)

    def _awaits_promotion(self, name: str) -> bool:
        return name in self._deferred and any(held.awaits_canary for held in self._holding)

    def _awaits_removals(self, service: ServiceRollout) -> bool:
        """A renamed service needs the ports, the room and the volumes of the old one."""
        step = service.step
        kept = step.before if step.action is Action.KEEP and self._is_urgent else None
        runs_already = kept is not None and not is_stopped(self._view, kept)
        return not (service.is_removal or step.is_at_once or runs_already) and any(
            other.is_removal and not (other.progress.done or self._awaits_promotion(name))
            for name, other in self.services.items()
        )

    def _awaits_storage(self, service: ServiceRollout) -> bool:
        """A service gets another one's data only after that one's update has succeeded.

        A rollback of the other one would leave both with it.
        """
        needed = service.step.new_storage
        steps = {name: other.step for name, other in self.services.items()} if needed else {}
        for name, step in steps.items():
            if self._lost_storage(step).isdisjoint(needed) or self._awaits_promotion(name):
                continue
            if service.step.spec.name in with_dependencies(steps, [name], self._lost_storage):
                continue  # the scheduler keeps two that swap their volumes apart
            giver = self.services[name]
            if giver.progress.failed:
                service.skip(f"{giver.name} still has the data that it was to get")
                return True
            if not giver.progress.done:
                service.show("Waiting", f"for {giver.name} to give up its data")
                return True
        return False

    def _lost_storage(self, step: ServiceStep) -> set[Storage]:
        """Return what a step gives up, also if an earlier update's rollback gives it back."""
        if (present := self._view.service_named(step.spec.name)) is None:
            return step.lost_storage
        working = earlier_working_spec(self._view, present) or present.spec
        regained = set(data_mounts(working).values())
        return step.lost_storage | regained.difference(data_mounts(step.spec).values())

    def _give_up_failed_hold(self) -> None:
        """Once a held service has failed, skip what waits for it and undo its dependencies."""
        failed = next((s for s in self._holding if s.progress.failed and s.awaits_canary), None)
        for name, service in self.services.items() if failed else ():
            is_deferred = name in self._deferred and service.phase is Phase.WAITING
            is_unpromoted = service.holds and service.awaits_canary
            if failed and (is_deferred or is_unpromoted) and not service.progress.done:
                service.skip(f"{failed.name} {NOT_PROMOTED}")
        if failed and all(map(self._is_unwritten, self._holding)):
            for service in self.services.values():
                is_dependency = service.precedes_promotion and not service.holds
                if service.phase is Phase.SUCCEEDED and any(
                    turns.is_beside_busy_member(service) for turns in self._turns
                ):
                    continue
                if is_dependency and is_undone_by_abort(self._view, service.step):
                    service.undo(f"{failed.name} {NOT_PROMOTED}")

    def _is_unwritten(self, held: ServiceRollout) -> bool:
        """Whether a held service has its old spec, which needs no new dependency."""
        present = self._view.service_named(held.step.spec.name)
        is_old = present is None or not compare_specs(present.spec, held.step.spec)[0]
        return held.awaits_canary and is_old

"""Advances the services of a deploy or a start together, in the order that they need."""

from collections.abc import Iterable, Mapping

from manager.apps.plan.planner import Action, ServiceStep
from manager.apps.rollout.address_budget import AddressBudget
from manager.apps.rollout.service_rollout import ServiceRollout
from manager.apps.rollout.service_writer import ServiceWriter
from manager.apps.specs.service_watch import Trouble
from manager.view import View
from shoal.model.rollouts import Phase
from shoal.model.volumes.data_mounts import data_mounts

_BUSY = (Phase.CANARY, Phase.REMOVING, Phase.WATCHING)


class ServiceGroup:
    """The services of one request.

    Attributes:
        is_done: all have succeeded or failed.
        is_held: none can go on until a canary is promoted or aborted.
    """

    def __init__(
        self, view: View, writer: ServiceWriter, services: Iterable[ServiceRollout]
    ) -> None:
        self._view = view
        self._writer = writer
        self.services = {service.step.spec.name: service for service in services}
        self.is_done = self.is_held = False
        self._holding = [service for service in self.services.values() if service.holds]
        needed = _with_dependencies(self._holding, self.services)
        for name in needed:
            self.services[name].precedes_promotion = True
        steps = {name: service.step for name, service in self.services.items()}
        self._deferred = _deferred(steps, needed) if needed else set()

    async def advance(self) -> None:
        """Advance each service by one step. Safe to retry after `Unavailable`."""
        services = self.services.values()
        before = [service.phase for service in services]
        watched = (service.step for service in services if service.phase is Phase.WATCHING)
        budget = AddressBudget(self._view, watched)
        self._writer.check_current()
        for name, service in self.services.items():
            if service.phase is not Phase.WAITING:
                await service.advance(self.services, budget)
            elif self._awaits_promotion(name):
                service.show("Waiting", "for the canary to be promoted")
            # A renamed service must not open its volumes while the old service is running.
            elif service.is_removal or not self._is_removing():
                await service.advance(self.services, budget)
        self._give_up_failed_hold()
        phases = [service.phase for service in services]
        is_stuck = phases == before and not any(phase in _BUSY for phase in phases)
        refused = [s for s in services if s.phase is Phase.WAITING and s.refusal]
        self.is_held = is_stuck and Phase.HELD in phases
        self.is_done = all(service.progress.done for service in services)
        for service in refused if is_stuck else ():
            if service.precedes_promotion or not self.is_held:
                service.fail(Trouble(service.refusal))
        self.is_held = self.is_held and not any(s.progress.failed for s in refused)

    def _awaits_promotion(self, name: str) -> bool:
        return name in self._deferred and any(held.awaits_canary for held in self._holding)

    def _is_removing(self) -> bool:
        return any(
            service.is_removal and not (service.progress.done or self._awaits_promotion(name))
            for name, service in self.services.items()
        )

    def _give_up_failed_hold(self) -> None:
        """Skip all that waits for a promotion, once one of the held services has failed."""
        failed = next((s for s in self._holding if s.progress.failed and s.awaits_canary), None)
        for name, service in self.services.items() if failed else ():
            is_deferred = name in self._deferred and service.phase is Phase.WAITING
            is_unpromoted = service.holds and service.awaits_canary
            if failed and (is_deferred or is_unpromoted) and not service.progress.done:
                service.skip(f"{failed.name} was not promoted")


def _with_dependencies(
    chosen: Iterable[ServiceRollout], services: Mapping[str, ServiceRollout]
) -> set[str]:
    found: set[str] = set()
    waiting = [service.step.spec.name for service in chosen]
    while waiting:
        if (name := waiting.pop()) not in found:
            found.add(name)
            waiting += [other.service for other in services[name].step.depends_on]
    return found


def _deferred(steps: Mapping[str, ServiceStep], needed: set[str]) -> set[str]:
    """Return the services that wait for the promotion, so that an abort leaves them alone.

    A new service does not wait, unless it takes over the data of one that does.
    """
    taken = {storage for name in needed for storage in steps[name].new_storage}
    deferred = {
        name
        for name, step in steps.items()
        if name not in needed and step.action not in (Action.CREATE, Action.KEEP)
        if step.action is not Action.REMOVE or taken.isdisjoint(data_mounts(step.spec).values())
    }
    kept = {
        storage
        for name in deferred
        if (before := steps[name].before) is not None
        for storage in data_mounts(before.spec).values()
    }
    return deferred | {
        name
        for name, step in steps.items()
        if name not in needed and not kept.isdisjoint(step.new_storage)
    }

"""Lets the canaries of a rollout guard its other steps, whether they are held or not. Pure.

Until all canaries have passed, only what they need is written. If a service with a canary fails
before that, nothing more is written, and what was written for the canaries goes back.
"""

from collections.abc import Callable

from manager.apps.plan.canary.live_changes import (
    is_undone_by_abort,
    split_by_canaries,
    with_dependencies,
)
from manager.apps.plan.steps import Action
from manager.apps.rollout.service_decider import Peers, ServiceDecider, Situation
from manager.orchestration.tasks.slots import compare_specs
from manager.state.app_policies.first_starts import has_migrating_canary
from manager.state.app_policies.roles import is_reachable
from shoal.model.canary.records import CanaryPhase
from shoal.model.defaults import is_job, is_periodic
from shoal.model.formats.wording import first_names
from shoal.model.rollouts import UNWRITTEN, Phase
from shoal.model.stored_causes import Why

_NAMED = 3


class CanaryGuard:
    """The canaries of a rollout, during one step.

    What has passed counts from the next step on, so that all services see the same answer.
    """

    def __init__(self, at: Situation, services: Peers) -> None:
        self._at, self._services = at, services
        self._guards = {name: own for name, own in services.items() if own.guards}
        self._is_hold = any(own.holds for own in self._guards.values())
        self._needed, self._late = split_by_canaries(
            at.rollout.steps, self._guards, is_hold=self._is_hold
        )
        self._awaited = self._find_awaited()
        for name in self._needed | (self._guards.keys() if self._is_hold else set()):
            services[name].precedes_promotion = True

    def _find_awaited(self) -> dict[str, str]:
        """Return what the rollout still waits for, by service with a canary."""
        waits = ((name, self._wait_of(own)) for name, own in self._guards.items())
        return {name: wait for name, wait in waits if wait}

    def _wait_of(self, guard: ServiceDecider) -> str:
        """A canary runs during its backends' monitor period, and counts once that is over."""
        if guard.awaits_canary and guard.holds:
            return "the canary to be promoted"
        if guard.awaits_canary:
            return f"the canary of {guard.name} to pass"
        if guard.holds or guard.phase is not Phase.WAITING:
            return ""
        for wait in guard.step.depends_on:
            backend = self._services[wait.service]
            if backend.step.action is Action.KEEP or is_job(backend.step.spec):
                continue
            if not backend.is_done or (wait.required and backend.phase is Phase.FAILED):
                return f"{backend.name} to be ready"
        return ""

    def defers(self, name: str) -> bool:
        """Whether a step waits for the canaries of all services."""
        return name in self._late and bool(self._awaited)

    def delays(self, service: ServiceDecider) -> bool:
        """Whether a service may not be written yet. If so, it shows why."""
        name = service.step.spec.name
        if name in self._awaited:
            if wait := self._wait_of(service):  # its canary may have passed during this step
                service.wait_for(wait)
        elif self.defers(name):
            service.wait_for(next(iter(self._awaited.values())))
        return name in self._awaited or self.defers(name)

    @property
    def has_moved_on(self) -> bool:
        """Whether a canary has passed during this step."""
        return self._find_awaited().keys() != self._awaited.keys()

    def give_up_after_failure(self, must_wait: Callable[[ServiceDecider], bool]) -> None:
        """Skip and undo the other steps. An undo begins once its service need not wait."""
        failures = (own for own in self._guards.values() if own.phase is Phase.FAILED)
        failed = min(failures, key=lambda own: own.failure is None, default=None)
        if failed is None or any(self._services[name].is_written for name in self._late):
            return
        reason = Why.NOT_PROMOTED(failed.name).text
        for service in filter(self._may_skip, self._services.values()):
            service.skip(reason)
        self._advise(failed)
        if any(_has_new_spec(own) for name, own in self._guards.items() if name in self._late):
            return
        for service in filter(self._may_undo, self._services.values()):
            if not must_wait(service):
                service.undo(reason)

    def _may_undo(self, service: ServiceDecider) -> bool:
        if service.step.spec.name not in self._needed or service.phase in UNWRITTEN:
            return False
        return not service.timers.undone_for and is_undone_by_abort(self._at.view, service.step)

    def _may_skip(self, service: ServiceDecider) -> bool:
        if service.phase not in UNWRITTEN or service.is_written:
            return False
        if service.step.action is Action.KEEP or self._fills_gap(service):
            return False
        # Such a service is skipped once its canary is ready.
        return not has_migrating_canary(self._at.view, service.step.spec.name)

    def _fills_gap(self, service: ServiceDecider) -> bool:
        """Whether a service may take the place of one that was removed for the canaries."""
        if service.step.spec.name in self._late or not service.step.order.awaits_removals:
            return False
        return any(other.is_removal and other.is_written for other in self._services.values())

    def _advise(self, failed: ServiceDecider) -> None:
        """Name the skipped services that the canary may need, although nothing says so."""
        canary, steps = failed.canary(), self._at.rollout.steps
        if self._is_hold or canary is None or canary.phase is not CanaryPhase.ROLLED_BACK:
            return
        names = [
            self._services[name].name
            for name, step in steps.items()
            if name in self._late and not step.is_dropped
            if not (is_reachable(step.spec) or is_periodic(step.spec))
            if failed.step.spec.name not in with_dependencies(steps, [name])
        ]
        if names:
            self._at.notices.append(
                f"the canary of {failed.name} ran without the changes of"
                f" {first_names(names, _NAMED)}. If it needs a service's new version, add that"
                f" service to the depends_on of {failed.name}"
            )


def _has_new_spec(guard: ServiceDecider) -> bool:
    """Whether another client has given a service the spec that needs the new backends."""
    present = guard.service
    return present is not None and compare_specs(present.spec, guard.step.spec)[0]

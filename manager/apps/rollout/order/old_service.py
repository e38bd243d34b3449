"""Tells how far a rollout is with a service that it removes, and a failure restores. Pure.

That is a service whose mode changes, or a dropped server that is in the way of its successor.
"""

from manager.apps.plan.steps import ServiceStep
from manager.orchestration.tasks.slots import has_same_tasks
from shoal.model.defaults import mode_of
from shoal.model.objects import Service
from shoal.model.rollouts import Phase, StepTimers


def has_replaced_old_service(step: ServiceStep, present: Service | None, phase: Phase) -> bool:
    """Whether the rollout has removed the old service, and nobody else has stepped in."""
    if step.order.old_spec is None:
        return False
    if present is None:
        return phase is Phase.REMOVING
    return phase is Phase.WATCHING and has_same_tasks(present.spec, step.spec)


def awaits_old_service(step: ServiceStep, present: Service | None, timers: StepTimers) -> bool:
    """Whether the old service is to be restored, and does not exist yet."""
    if (old := step.order.old_spec) is None or timers.rolls_back_for is None:
        return False
    return present is None or mode_of(present.spec) is not mode_of(old)

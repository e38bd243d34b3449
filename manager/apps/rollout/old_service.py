"""Tells how far a rollout is with a service that it removes, and a failure restores. Pure.

That is a service whose mode changes, or a dropped server that is in the way of its successor.
"""

from datetime import timedelta

from manager.apps.plan.steps import ServiceStep
from manager.orchestration.tasks.slots import has_same_tasks
from manager.orchestration.tasks.unrestored import lacks_restored_data
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.view import View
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


def may_go_back(view: View, failed: Service | None, timeout: timedelta) -> bool:
    """Whether the data allows the old service, by the rules of any other rollback."""
    if failed is None:
        return True
    may_be_half_migrated = not timeout and forbids_rollback(view, failed)
    return not (may_be_half_migrated or lacks_restored_data(view, failed))


def awaits_old_service(step: ServiceStep, present: Service | None, timers: StepTimers) -> bool:
    """Whether the old service is to be restored, and does not exist yet."""
    if (old := step.order.old_spec) is None or timers.rolls_back_for is None:
        return False
    return present is None or mode_of(present.spec) is not mode_of(old)

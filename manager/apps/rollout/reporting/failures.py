"""Says why a service of a rollout has failed, and what state it is left in. Pure."""

from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.reporting.overlap_hint import (
    failed_beside_old_task,
    with_overlap_hint,
    with_port_hint,
)
from manager.apps.rollout.reporting.results import ACCEPT_ERRORS
from manager.apps.rollout.reporting.wording import failure_of
from manager.orchestration.tasks.readiness import readiness_of, update_state
from manager.orchestration.tasks.slots import has_same_tasks
from manager.orchestration.updates.app_rollbacks import is_restoring
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.app_policies.failed_jobs import (
    attempts_notice,
    repeat_notice,
    tasks_to_give_up,
)
from manager.state.app_policies.role_table import command_for
from manager.state.serving import count_tasks
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job, update_rule
from shoal.model.rollouts import Phase, StepState, StepTimers, Trouble
from shoal.model.states import UpdateOrder, UpdateState
from shoal.model.stored_causes import NO_ROOM, parse_cause


def failed_state(
    view: View, step: ServiceStep, timers: StepTimers, trouble: Trouble, *, is_written: bool
) -> StepState:
    """Return the last state of a service that has failed with this trouble."""
    message, is_back = trouble.message, timers.rolls_back_for is not None
    starts_first = update_rule(step.spec).order is UpdateOrder.START_FIRST
    if (
        starts_first
        and step.replaces_tasks
        and not trouble.node
        and parse_cause(message).find(*NO_ROOM)
    ):
        message += (
            "; a new task needs room beside the old one, unless deploy.update_config.order"
            " is stop-first"
        )
    outcome = with_port_hint(view, _outcome(view, step, timers, is_written=is_written), trouble)
    if timers.errors is not None:
        outcome += f"\n{ACCEPT_ERRORS}"
    elif failed_beside_old_task(view, trouble):
        outcome = with_overlap_hint(outcome, step.spec)
    if is_written and (outlook := _outlook(view, step, timers)):
        outcome += f"\n{outlook}"
    failure = failure_of(short_name(step.spec), replace(trouble, message=message), outcome)
    return StepState(
        phase=Phase.FAILED,
        state="Rolled back" if is_back else "Error",
        detail=trouble.message,
        failure=replace(failure, rolled_back=is_back),
    )


def is_job_given_up(view: View, step: ServiceStep) -> bool:
    """Whether the failure of a written step keeps tasks of its job from starting."""
    service = view.service_named(step.spec.name)
    is_own = service is not None and has_same_tasks(service.spec, step.spec)
    return bool(service and is_own and tasks_to_give_up(view, service))


def _outlook(view: View, step: ServiceStep, timers: StepTimers) -> str:
    """Say whether a job, or a service that may be one, runs again by itself."""
    if is_job_given_up(view, step):
        to_start = command_for("app start", step.spec)
        return f"The job does not start later by itself: deploy again, or run {to_start}"
    service = view.service_named(step.spec.name)
    is_fixed = timers.rolls_back_for is not None and not (timers.watch and timers.watch.trouble)
    if service is None or is_fixed or not (tasks := readiness_of(view, service)).crashed:
        return ""
    if tasks.given_up and (notice := attempts_notice(view, service)):
        return f"{notice}. To run it again, deploy again"
    return repeat_notice(view, service)


def _outcome(view: View, step: ServiceStep, timers: StepTimers, *, is_written: bool) -> str:
    name = short_name(step.spec)
    if (service := view.service_named(step.spec.name)) is None:
        return f"{name} does not exist now"
    counts = count_tasks(view, service)
    stands = f"{counts.running} of {counts.desired} tasks running"
    if is_job(service.spec):
        stands = "the job has not completed"
    if timers.rolls_back_for is not None:
        again = timers.watch.trouble if timers.watch else None
        but = f", but the previous version fails too ({again.message})" if again else ""
        if again is not None and is_restoring(view, service):
            stands += "; the rollback continues as soon as that version starts"
        return f"{name} was rolled back{but}: {stands}"
    if not is_written or step.action is Action.KEEP:
        return f"{name} was not changed: {stands}"
    if step.before is None:
        return f"{name} is new, so there is nothing to roll back to: {stands}"
    if is_restoring(view, service):
        return f"{name} continues its update as soon as this version starts: {stands}"
    paused = ", its update is paused" if update_state(service) is UpdateState.PAUSED else ""
    why = ", because the data may be half migrated" if forbids_rollback(view, service) else ""
    return f"{name} was not rolled back{why}{paused}: {stands}"

"""Tells what a service's canary means for its rollout. Pure."""

from typing import NamedTuple

from manager.apps.api_views.canaries import progress_detail
from manager.apps.plan.canary.eligibility import why_canary_is_missing, why_not_meant
from manager.apps.plan.steps import ServiceStep
from manager.apps.rollout.reporting.overlap_hint import with_overlap_hint
from manager.state.serving import count_tasks
from manager.state.view import View
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.versions import short_name
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase, FailedTask
from shoal.model.canary.settings import Judged, canary_settings
from shoal.model.rollouts import AppRollout, Phase, StepState


class CanaryStanding(NamedTuple):
    """The service's state during its canary. It is `WAITING` once it may be written."""

    state: StepState = StepState()
    notice: str = ""


def canary_of(view: View, uid: str, step: ServiceStep) -> Canary | None:
    """Return the service's canary, if the rollout `uid` has started it."""
    service = view.service_named(step.spec.name)
    canary = view.keyed(Canary, service.id) if service is not None else None
    return canary if canary is not None and canary.rollout == uid else None


def standing_of(
    view: View, rollout: AppRollout, step: ServiceStep, obstacle: str
) -> CanaryStanding | None:
    """Return None if the canary is to begin. `obstacle` is why that has failed."""
    if (canary := canary_of(view, rollout.uid, step)) is not None:
        return _standing(view, step, canary)
    if rollout.services[step.spec.name].holds:
        message = f"its canary cannot start: {obstacle}"
        return _failed(view, step, "Error", message, FailedTask()) if obstacle else None
    is_off = rollout.canary.skip or canary_settings(step.spec.labels).judge is Judged.OFF
    if rollout.is_rollback or is_off:
        return CanaryStanding()
    if why_not_meant(view, step):
        why = why_canary_is_missing(view, step)
        return _skipped(step, why) if why else CanaryStanding()
    return _skipped(step, obstacle) if obstacle else None


def message_of(canary: Canary) -> str:
    return canary.result.message if canary.result is not None else canary.phase.value


def _standing(view: View, step: ServiceStep, canary: Canary) -> CanaryStanding:
    if canary.has_failed:
        word, task = canary.phase.value.capitalize(), canary.failed_task or FailedTask()
        # Its task is gone. Output shows that its program has run beside the old version.
        never_served = bool(task.log_lines) and canary.started_at is None
        return _failed(view, step, word, message_of(canary), task, hints=never_served)
    if canary.phase is CanaryPhase.SKIPPED:
        return _skipped(step, message_of(canary))
    if canary.phase in (CanaryPhase.PROMOTING, CanaryPhase.PROMOTED):
        return CanaryStanding()
    phase = Phase.HELD if canary.is_held else Phase.CANARY
    word = "Preview" if canary.mode is CanaryMode.PREVIEW else "Canary"
    return CanaryStanding(StepState(phase=phase, state=word, detail=progress_detail(canary)))


def _failed(
    view: View,
    step: ServiceStep,
    word: str,
    message: str,
    task: FailedTask,
    *,
    hints: bool = False,
) -> CanaryStanding:
    name = short_name(step.spec)
    outcome = f"{name} does not exist now"
    if (service := view.service_named(step.spec.name)) is not None:
        counts = count_tasks(view, service)
        done = "not changed" if word == "Error" else word.lower()
        outcome = (
            f"{name} was {done}, and no old task was touched:"
            f" {counts.running} of {counts.desired} tasks running"
        )
    failure = ServiceFailure(
        service=name,
        message=message,
        task_id=task.id,
        task_name=task.name,
        node=task.node,
        rolled_back=True,
        outcome=with_overlap_hint(outcome, step.spec) if hints else outcome,
        log_lines=task.log_lines,
    )
    return CanaryStanding(
        StepState(phase=Phase.FAILED, state=word, detail=message, failure=failure)
    )


def _skipped(step: ServiceStep, why: str) -> CanaryStanding:
    return CanaryStanding(
        notice=f"service {short_name(step.spec)} is updated without a canary: {why}"
    )

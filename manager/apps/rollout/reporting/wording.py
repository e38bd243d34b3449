"""The progress lines and failures of services. Pure."""

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.verdict.verdict import ServiceVerdict, Working
from manager.state.replicas import is_asleep
from manager.state.view import View, is_stopped
from shoal.model.api.apps.deploys import Progress, ServiceFailure
from shoal.model.defaults import has_health_check, job_schedule
from shoal.model.errors import ClusterError, is_temporary
from shoal.model.objects import Service
from shoal.model.rollouts import Phase, Trouble
from shoal.model.stored_causes import Why
from shoal.model.validate.spec_errors import plain_sentence


def failure_of(name: str, trouble: Trouble, outcome: str) -> ServiceFailure:
    return ServiceFailure(
        service=name,
        message=trouble.message,
        task_id=trouble.task_id,
        task_name=trouble.task_name,
        node=trouble.node,
        outcome=outcome,
    )


def stored_error(error: ClusterError) -> str:
    """Return an error as a rollout stores it, for `is_temporary_failure`."""
    sentence = plain_sentence(error)
    return Why.TEMPORARY(detail=sentence).text if is_temporary(error) else sentence


def progress_of(name: str, phase: Phase, state: str, detail: str) -> Progress:
    """Return a service's progress line."""
    return Progress(
        kind="service",
        name=name,
        state=state,
        detail=detail,
        done=phase in (Phase.SUCCEEDED, Phase.FAILED),
        failed=phase is Phase.FAILED,
    )


def state_word(view: View, step: ServiceStep, service: Service, look: ServiceVerdict) -> str:
    """Return the word in the progress line of a written service that has not failed."""
    if not isinstance(look, Working):
        return "Updating" if step.action is Action.UPDATE else "Starting"
    if is_asleep(view, service):
        return "Asleep"
    if is_stopped(view, service):
        return "Stopped"
    if job_schedule(step.spec):
        return "Scheduled"
    if look.tasks.waiting.nodes and not look.tasks.ready:
        return "No node"
    if look.tasks.completed and not look.tasks.running:
        return "Completed"
    if look.tasks.running and has_health_check(step.spec):
        return "Healthy"
    return {Action.KEEP: "Running", Action.UPDATE: "Updated"}.get(step.action, "Started")

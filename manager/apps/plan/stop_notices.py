"""Tells what a deploy, rollback or edit means for stopped services, and for stops. Pure."""

from collections.abc import Iterator

from manager.apps.compose.app_spec import Condition
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.render.target import Target
from manager.state.view import View, is_stopped
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.formats.wording import first_names
from shoal.model.shutdowns import SHUTDOWN_LIMIT, outlasts_shutdown

_NAMED = 5


def stopped_in(view: View, plan: DeployPlan) -> list[str]:
    """Return the stopped services that the plan writes or keeps."""
    return sorted(
        short_name(step.spec)
        for step in plan.services
        if step.action is not Action.REMOVE and step.before and is_stopped(view, step.before)
    )


def stop_notices(view: View, target: Target, plan: DeployPlan) -> Iterator[str]:
    """Yield which stopped services start, and which stay stopped."""
    app, planned = target.app.name, stopped_in(view, plan)
    if planned and target.starts:
        action = "rollback" if target.restores else "deploy"
        yield f"this {action} starts what was stopped: {first_names(planned, _NAMED)}"
    staying = planned
    if target.starts:
        written = {step.spec.name for step in plan.services}
        others = (s for s in view.services_of_app(app) if s.spec.name not in written)
        staying = sorted(short_name(s.spec) for s in others if is_stopped(view, s))
    if staying:
        yield f"stopped until `shoal app start {app}`: {first_names(staying, _NAMED)}"
    yield from _long_grace_notices(plan)


def stopped_job_risks(view: View, plan: DeployPlan) -> Iterator[RiskyChange]:
    """Yield the services that would change without a changed job, such as their migration."""
    stopped = stopped_in(view, plan)
    changed = [step for step in plan.services if step.action in (Action.CREATE, Action.UPDATE)]
    idle = {s.spec.name: key for s in changed if (key := short_name(s.spec)) in stopped}
    for step in (step for step in changed if step.spec.name not in idle):
        for wait in step.depends_on:
            if wait.required and wait.condition is Condition.COMPLETED and wait.service in idle:
                app, job = plan.version.app, idle[wait.service]
                yield service_risk(
                    RiskKind.JOB_STOPPED,
                    step.spec,
                    f"it depends on the job {job}, whose new version does not run while it is"
                    f" stopped. Run `shoal app start {app}/{job}`, and deploy the commit again",
                )


def _long_grace_notices(plan: DeployPlan) -> Iterator[str]:
    """Say once that a service's new grace period is too long for a host's shutdown."""
    for before, after in (step.spec_change for step in plan.services):
        if after and outlasts_shutdown(after) and not (before and outlasts_shutdown(before)):
            yield (
                f"service {short_name(after)} may not get its whole stop_grace_period in a"
                f" reboot: {SHUTDOWN_LIMIT}. Run `shoal node drain --wait NODE` before one,"
                " as an admin"
            )

"""Stores which of the services that a plan creates get `/.dockerenv`."""

from collections.abc import Mapping
from datetime import datetime

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.intents.kinds import Restore
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.volumes import dockerenv_survey
from manager.apps.volumes.dockerenv_survey import Choice, Survey, withholding
from manager.state.app_policies.dockerenv import default_of
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.apps.placement import AppPlacement, PathRule, PathUse
from shoal.model.services.dockerenv import AppDockerenv, Default, old_volume_reason
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts

Pins = Mapping[str, tuple[PathRule, ...]]


async def with_dockerenv(
    view: View, target: Target, plan: DeployPlan, ask: AskAgent, now: datetime
) -> DeployPlan:
    """Add the defaults of new services, and a warning for each that gets no `/.dockerenv`."""
    app = target.app.name
    steps = [step for step in plan.services if _may_change(step)]
    if not steps:
        return plan
    survey = await dockerenv_survey.survey_users(view, [step.spec for step in steps], ask)
    stored, placement = view.keyed(AppDockerenv, app), view.keyed(AppPlacement, app)
    known, pins = stored.services if stored else {}, placement.paths if placement else {}
    defaults = {n: d for n, d in known.items() if n in pins or view.service_named(n)}
    warnings = list(plan.warnings)
    for step in steps:
        if step.before is None:
            choice = _inherited(target, step.spec, known, pins, survey)
            choice = choice or dockerenv_survey.choose_default(step.spec, survey)
        else:
            default = default_of(view, step.before)
            lost = dockerenv_survey.added_volume_warnings(
                step.before.spec, step.spec, default, survey
            )
            choice = Choice(default, lost)
        defaults[step.spec.name] = choice.default
        warnings += choice.warnings
    defaults = {name: default for name, default in defaults.items() if default}
    plan = replace(plan, warnings=tuple(warnings))
    if defaults == known:
        return plan
    record = AppDockerenv(id=AppDockerenv.id_for(app), created_at=now, services=defaults)
    return replace(plan, version_changes=(*plan.version_changes, put(view, record)))


def _may_change(step: ServiceStep) -> bool:
    if step.action in (Action.REMOVE, Action.KEEP):
        return False
    if step.before is None or step.action is Action.RECREATE:
        return True
    return dockerenv_survey.adds_volumes(step.before.spec, step.spec)


def _inherited(
    target: Target, spec: ServiceSpec, known: Mapping[str, Default], pins: Pins, survey: Survey
) -> Choice | None:
    """Return the choice for a service that comes from a backup, or returns to host paths."""
    if isinstance(target.intent, Restore):
        if not (default := target.intent.dockerenv.get(spec.name, Default.WITHOUT)):
            return withholding(spec, "it had none when it was backed up")
        return _keeping(spec, default, survey)
    mounts = data_mounts(spec, read_only=True).values()
    paths = {storage.source for storage in mounts if storage.type == "bind"}
    earlier = {
        name: rule.path
        for name, rules in pins.items()
        for rule in rules
        if rule.use is PathUse.PINNED and rule.path in paths
    }
    if spec.name in earlier and spec.name in known:
        return _keeping(spec, known[spec.name], survey)
    if old := [path for name, path in earlier.items() if name not in known]:
        return withholding(spec, old_volume_reason(old[0]))
    return None


def _keeping(spec: ServiceSpec, default: Default, survey: Survey) -> Choice:
    if volume := dockerenv_survey.old_volume(spec, default, survey):
        return withholding(spec, old_volume_reason(volume))
    return Choice(default)

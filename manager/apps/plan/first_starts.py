"""Finds the services that a plan starts on new data, or with an image that may migrate it."""

from msgspec.structs import replace

from manager.apps.intents.kinds import Restore
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.state.serving import is_deployed_app
from manager.state.view import View
from shoal.model.apps.first_starts import FirstStart
from shoal.model.apps.versions import AppVersion
from shoal.model.defaults import image_content, job_schedule


def with_first_starts(view: View, target: Target, plan: DeployPlan) -> DeployPlan:
    """Add the first starts to a plan."""
    creates_app = target.deploy is not None or isinstance(target.intent, Restore)
    if not (creates_app or is_deployed_app(view, target.app.name)):
        return plan
    steps = [
        step
        for step in plan.services
        if step.action is not Action.REMOVE and not job_schedule(step.spec)
    ]
    starts = {step.spec.name: _first_start(view, target, step) for step in steps}
    found = {name: start for name, start in starts.items() if start != FirstStart()}
    return replace(plan, first_starts=found)


def _first_start(view: View, target: Target, step: ServiceStep) -> FirstStart:
    """A rollback to an older image migrates nothing, unless the data is replaced too."""
    image, before = image_content(step.spec), step.before
    is_fresh = before is None or target.intent.swap is not None
    is_changed = before is not None and image_content(before.spec) != image
    is_built = target.deploy is not None and step.spec.name in target.deploy.built
    goes_back = bool(target.restores) and not _is_newer_image(view, target.app.name, step)
    new = (image,) if is_fresh or (is_changed and not goes_back) else ()
    return FirstStart(
        has_new_data=is_fresh or bool(step.new_storage),
        images=() if is_built else new,
        built=new if is_built else (),
    )


def _is_newer_image(view: View, app: str, step: ServiceStep) -> bool:
    """Whether the step's image came after the present one, as when a rollback is undone."""
    first: dict[str, int] = {}
    for version in sorted(view.all_keyed(AppVersion, app), key=lambda stored: stored.number):
        if (spec := version.services.get(step.spec.name)) is not None:
            first.setdefault(image_content(spec), version.number)
    present = first.get(image_content(step.before.spec)) if step.before else None
    return present is not None and first.get(image_content(step.spec), 0) > present

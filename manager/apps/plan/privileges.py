"""Keeps what deployers have prepared away from privileged services and from other apps."""

from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.records.source_history import Sources
from manager.apps.render.target import Target
from manager.control.operations import Operations
from manager.control.plan_context import PlanContext, planning
from manager.sidecars import linked_specs
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.engine_http.callers import acting_as, caller_apps, current_caller
from shoal.model.access.api import Role
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change
from shoal.model.errors import PermissionDenied
from shoal.model.objects import Config, Network, Secret, Service


async def check_privileges(
    view: Tables, operations: Operations, target: Target, plan: DeployPlan
) -> None:
    """Refuse to give a privileged service what a deployer has set, whoever deploys it."""
    if not (target.untrusted or target.unattributed):
        return
    after = Draft(view)
    after.apply(plan.all_changes)
    for step in plan.services:
        setting = target.untrusted.get(step.spec.name)
        if setting is None and step.spec.name in target.unattributed:
            running = (
                (step.before.spec, *linked_specs(view, step.before.spec)) if step.before else ()
            )
            if not [spec for spec in running if await operations.checks.privileges(spec)]:
                setting = target.unattributed[step.spec.name]
        if setting is None or step.action is Action.KEEP:
            continue
        for spec in (step.spec, *linked_specs(after, step.spec)):
            if found := await operations.checks.privileges(spec):
                shared = f"a namespace with {spec.name}, which has " * (spec != step.spec)
                raise PermissionDenied(
                    f"service {short_name(step.spec)} has {shared}{found[0]}, so only"
                    f" admins may configure it, but it would get {setting}"
                )


async def check_prepared(
    operations: Operations, target: Target, plan: DeployPlan, context: PlanContext
) -> None:
    """Check what a deployer has prepared with that deployer's rights, whoever applies it."""
    caller = current_caller()
    for step in () if caller.apps else plan.services:  # else the whole plan was checked so
        names = {step.spec.name}
        if wanted := target.app.services.get(step.spec.name):
            names.update(name for _, name in references_of(wanted.spec))
        kinds = {
            (one.by_app_user, one.by_app_user or one.chooses_secrets): one.setting
            for one in reversed(target.confined.get(step.spec.name, ()))
        }
        for (by_app_user, with_secrets), setting in reversed(kinds.items()):
            changes = [c for c in plan.all_changes if _name_of(c) in names]
            author = caller.limited_to(target.app.name)
            if not by_app_user:  # it may change no secret, so other changes of them must pass
                author = replace(caller, role=Role.DEPLOYER.value)
                changes = [c for c in changes if not isinstance(c.object, Secret)]
            context = context._replace(has_checked_secrets=not with_secrets)
            try:
                with acting_as(author), planning(context):
                    await operations.checks.admit(changes)
            except PermissionDenied as error:
                raise PermissionDenied(f"{error}. It would get {setting}") from error


def _name_of(change: Change) -> str:
    if isinstance(stored := change.object, Service):
        return stored.spec.name
    return stored.name if isinstance(stored, Network | Secret | Config) else ""


async def sources_of_deployer(
    view: Tables, operations: Operations, sources: Sources
) -> Sources:
    """Mark a deployer's files, and keep them from privileged services.

    Files that give the same spec today can give any other when an admin sets a variable.
    """
    marks = {"by_deployer": True, "by_app_user": bool(caller_apps())}
    return {
        name: replace(source, project=replace(source.project, **marks))
        for name, source in sources.items()
        if (running := view.service_named(name)) is None
        or not await operations.checks.privileges(running.spec)
    }

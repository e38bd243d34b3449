"""Keeps what deployers have prepared away from privileged services and from other apps."""

import asyncio

from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.files.withheld import withheld_variables
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.records.source_history import Sources
from manager.apps.render.target import Target
from manager.control.operations import Operations
from manager.sidecars import linked_specs
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.engine_http.callers import acting_as, caller_apps, current_caller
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
            if not [spec for spec in running if await operations.writer.privileges(spec)]:
                setting = target.unattributed[step.spec.name]
        if setting is None or step.action is Action.KEEP:
            continue
        for spec in (step.spec, *linked_specs(after, step.spec)):
            if found := await operations.writer.privileges(spec):
                shared = f"a namespace with {spec.name}, which has " * (spec != step.spec)
                raise PermissionDenied(
                    f"service {short_name(step.spec)} has {shared}{found[0]}, so only"
                    f" admins may configure it, but it would get {setting}"
                )


async def check_borders(operations: Operations, target: Target, plan: DeployPlan) -> None:
    """Check what a limited user has prepared with that user's rights, also for an admin."""
    if caller_apps():  # the whole plan was checked so
        return
    for step in plan.services:
        if (setting := target.confined.get(step.spec.name)) is None:
            continue
        names = {step.spec.name}
        if wanted := target.app.services.get(step.spec.name):
            names.update(name for _, name in references_of(wanted.spec))
        changes = [c for c in plan.all_changes if _name_of(c) in names]
        try:
            with acting_as(current_caller().limited_to(target.app.name)):
                await operations.writer.admit(changes)
        except PermissionDenied as error:
            raise PermissionDenied(f"{error}. It would get {setting}") from error


async def check_withheld(operations: Operations, target: Target) -> None:
    """Refuse to put a value that the caller may not read where the caller can read it."""
    if (withheld := await withheld_variables(operations, target.app.name)).values:
        specs = [service.spec for service in target.app.services.values()]
        await asyncio.to_thread(withheld.check_unused, specs, target.sources)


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
        or not await operations.writer.privileges(running.spec)
    }

"""Keeps what deployers have prepared away from privileged services and from other apps."""

import asyncio

from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.desired_state.app_state import AppState
from manager.apps.history.settings import present
from manager.apps.history.source_history import Sources
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.render.target import Target
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.plan_context import PlanContext, planning
from manager.state.sidecars import linked_specs
from manager.state.source_grants import as_job, held_grants
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.engine_http.callers import acting_as, caller_apps, current_caller
from shoal.model.access.api import Role
from shoal.model.access.image_names import images_of
from shoal.model.apps.names import built_image_name
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change
from shoal.model.errors import PermissionDenied
from shoal.model.objects import Config, Network, Secret, Service
from shoal.model.spec.service import ServiceSpec


async def check_privileges(
    view: Tables, operations: ClusterOperations, target: Target, plan: DeployPlan
) -> None:
    """Refuse to give a privileged service what a deployer has set, whoever deploys it."""
    untrusted = {**_untrusted_images(target), **target.untrusted}
    if not (untrusted or target.unattributed):
        return
    after = Draft(view)
    after.apply(plan.all_changes)
    for step in plan.services:
        setting = untrusted.get(step.spec.name)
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


def _untrusted_images(target: Target) -> dict[str, str]:
    if (taken := target.deploy.taken if target.deploy else None) is None:
        return {}
    return dict.fromkeys(
        taken.untrusted,
        f"an image of {taken.source.description} that a deployer may have chosen. Deploy"
        f" {taken.source.app} as an admin first, or leave out --images-from",
    )


async def check_granted(
    view: Tables,
    operations: ClusterOperations,
    state: AppState,
    target: Target,
    plan: DeployPlan,
) -> None:
    """Check what an admin would look at before a deploy, since none sees a push."""
    if held_grants(view, current_caller()) is None:
        return
    after = Draft(view)
    after.apply(plan.all_changes)
    specs = (service.spec for service in target.app.services.values())
    granted = [spec for spec in specs if operations.checks.known_privileges(after, spec)]
    _check_external(operations, state, target, granted)
    await asyncio.to_thread(_check_builds, state, target, granted)


def _check_external(
    operations: ClusterOperations, state: AppState, target: Target, granted: list[ServiceSpec]
) -> None:
    """Swarm's secrets and configs have no author, so only a privileged service vouches."""
    app, checks = target.app, operations.checks
    stored = (secret_name(app.name, key) for key in present(state.settings.stored.secrets))
    known = {("secret", name) for name in (*stored, *(secret.name for secret in app.secrets))}
    known |= {("config", config.name) for config in app.configs}
    for running in operations.memory.services_of_app(app.name):
        if checks.known_privileges(operations.memory, running.spec):
            known.update(references_of(running.spec))
    for spec in granted:
        for kind, name in sorted(set(references_of(spec)) - known):
            if kind != "network":
                raise PermissionDenied(
                    f"service {short_name(spec)} has grants, and would get the external {kind}"
                    f" {name}, which a deployer may have created. Check it, and deploy this"
                    " commit once as an admin with `shoal deploy`"
                )


def _check_builds(state: AppState, target: Target, granted: list[ServiceSpec]) -> None:
    """Keep deployers' variables out of all builds if a service with grants runs one of them.

    One build can be the image, the base or the cache of another service.
    """
    variables = present(state.settings.stored.variables)
    names = {name for name, entry in variables.items() if not entry.by_admin}
    if not names:
        return
    specs = [service.spec for service in target.app.services.values()]
    built = {built_image_name(target.app.name, short_name(spec)) for spec in specs}
    specs = [spec for spec in specs if any(i.familiar_name in built for i in images_of(spec))]
    granted = [spec for spec in granted if spec in specs]
    for spec in specs if granted else ():
        uses = state.finder.of(target.sources[spec.name], spec)
        for name in sorted(names & uses.at_deploy):
            raise PermissionDenied(
                f"service {short_name(granted[0])} has grants, and the variable {name}, which"
                f" {variables[name].updated_by} has set as a deployer, could reach its image"
                f" through the build of {short_name(spec)}. Check it with `shoal env ls"
                f" --reveal {name} --app {target.app.name}`, and set it again as an admin"
            )


async def check_prepared(
    operations: ClusterOperations, target: Target, plan: DeployPlan, context: PlanContext
) -> None:
    """Check what a deployer has prepared with that deployer's rights, whoever applies it."""
    caller = current_caller()
    for step in () if caller.apps else plan.services:  # else the whole plan was checked so
        names = {step.spec.name}
        if wanted := target.app.services.get(step.spec.name):
            names.update(name for _, name in references_of(wanted.spec))
        kinds = {
            (one.by_app_user, one.by_app_user or one.chooses_secrets, one.by_grant): one.setting
            for one in reversed(target.confined.get(step.spec.name, ()))
        }
        for (by_app_user, with_secrets, by_grant), setting in reversed(kinds.items()):
            changes = [c for c in plan.all_changes if _name_of(c) in names]
            author = caller.limited_to(target.app.name)
            if by_grant:
                author = as_job(operations.memory, caller, target.app.name)
            elif not by_app_user:  # it may change no secret, so other changes of them must pass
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
    view: Tables, operations: ClusterOperations, sources: Sources
) -> Sources:
    """Mark a deployer's files, and keep them from privileged services.

    Files that give the same spec today can give any other when an admin sets a variable.
    """
    marks = {"by_deployer": True, "by_app_user": bool(caller_apps())}
    marks["by_grant"] = held_grants(view, current_caller()) is not None
    return {
        name: replace(source, project=replace(source.project, **marks))
        for name, source in sources.items()
        if (running := view.service_named(name)) is None
        or not await operations.checks.ungranted_privileges(running.spec)
    }

"""The part of a deploy's plan that concerns the app's settings."""

import asyncio
from collections.abc import Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.intents.target import Target, references_of
from manager.apps.plan.planner import Action, DeployPlan
from manager.apps.records.source_history import SourceHistory, Sources
from manager.apps.records.versions import current_number
from manager.apps.render.image_pinning import ImagePinner
from manager.apps.render.overlay import Overlay, with_settings
from manager.control.credentials import registry_auth_of
from manager.control.operations import Operations
from manager.sidecars import linked_specs
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.engine_http.callers import (
    acting_as,
    caller_apps,
    caller_is_limited,
    current_caller,
)
from shoal.model.api.apps import DeployRequest
from shoal.model.api.route import DEPLOYER
from shoal.model.apps.versions import short_name
from shoal.model.audit import role_text
from shoal.model.changes import Change
from shoal.model.defaults import image_registry
from shoal.model.errors import PermissionDenied
from shoal.model.formats.registry_auth import decode_auth
from shoal.model.objects import Config, Network, Secret, Service


class SettingsPlan(Struct, frozen=True):
    """A target with its settings. `view` is the cluster after the target's own `changes`."""

    operations: Operations
    view: Tables
    changes: Sequence[Change]
    overlay: Overlay

    @classmethod
    async def of(
        cls, view: Tables, operations: Operations, ask: AskAgent, target: Target
    ) -> "SettingsPlan":
        if caller_is_limited():
            target = replace(
                target, sources=await _of_deployer(view, operations, target.sources)
            )

        def build() -> "SettingsPlan":
            changes = tuple(target.change(view)) if target.change is not None else ()
            after = Draft(view) if changes else view
            if isinstance(after, Draft):
                after.apply(changes)
            return cls(
                operations, after, changes, with_settings(after, operations.sealer, target)
            )

        plan = await asyncio.to_thread(build)
        return await plan._with_pinned_images(ask) if plan.overlay.new_images else plan

    @property
    def target(self) -> Target:
        return self.overlay.target

    async def _with_pinned_images(self, ask: AskAgent) -> "SettingsPlan":
        target, app, sealer = self.target, self.target.app, self.operations.sealer
        new = {name: app.services[name] for name in self.overlay.new_images}
        running = filter(None, map(self.view.service_named, new))
        headers = [(service.spec, registry_auth_of(sealer, service)) for service in running]
        headers += [(one.spec, target.credentials.get(name, "")) for name, one in new.items()]
        logins = {
            image_registry(spec): login
            for spec, text in headers
            if (login := decode_auth(text))
        }
        request = DeployRequest(document={}, credentials=logins)
        pinner = ImagePinner(self.view, self.operations.me, ask, request)
        found = (await pinner.pinned(Target(app=replace(app, services=new, notices=())))).app
        pinned = replace(
            target,
            app=replace(app, services={**app.services, **found.services}),
            settings_notices=(*target.settings_notices, *found.notices),
        )
        return replace(self, overlay=replace(self.overlay, target=pinned))

    def added_to(self, plan: DeployPlan, now: datetime) -> DeployPlan:
        """Add the change of settings and the version's sources to the version's transaction."""
        app = self.target.app.name
        if self.target.change is not None and not plan.services:
            plan = replace(plan, version_changes=(), is_last_version=False)
        number = plan.version.number if plan.is_last_version else current_number(self.view, app)
        history = SourceHistory(self.view, self.operations.sealer, app)
        records = history.recording(number, self.overlay.sources, now) if number else []
        return replace(
            plan,
            version_changes=(*self.changes, *plan.version_changes, *records),
            all_changes=(*self.changes, *plan.all_changes),
            notices=(*self.target.settings_notices, *plan.notices),
        )

    async def check_privileges(self, plan: DeployPlan) -> None:
        """Refuse to give a privileged service what a deployer has set, whoever deploys it."""
        if not self.overlay.untrusted:
            return
        after = Draft(self.view)
        after.apply(plan.all_changes[len(self.changes) :])
        for step in plan.services:
            setting = self.overlay.untrusted.get(step.spec.name)
            if setting is None or step.action is Action.KEEP:
                continue
            for spec in (step.spec, *linked_specs(after, step.spec)):
                if found := await self.operations.writer.privileges(spec):
                    shared = f"a namespace with {spec.name}, which has " * (spec != step.spec)
                    raise PermissionDenied(
                        f"service {short_name(step.spec)} has {shared}{found[0]}, so only"
                        f" admins may configure it, but it would get {setting}"
                    )

    async def check_borders(self, plan: DeployPlan) -> None:
        """Check what a limited user has prepared with that user's rights, also for an admin."""
        if caller_apps():  # the whole plan was checked so
            return
        role = role_text(DEPLOYER, [self.target.app.name])
        for step in plan.services:
            if (setting := self.overlay.confined.get(step.spec.name)) is None:
                continue
            names = {step.spec.name}
            if wanted := self.target.app.services.get(step.spec.name):
                names.update(name for _, name in references_of(wanted.spec))
            changes = [c for c in plan.all_changes if _name_of(c) in names]
            try:
                with acting_as(replace(current_caller(), role=role)):
                    await self.operations.writer.admit(changes)
            except PermissionDenied as error:
                raise PermissionDenied(f"{error}. It would get {setting}") from error


def _name_of(change: Change) -> str:
    if isinstance(stored := change.object, Service):
        return stored.spec.name
    return stored.name if isinstance(stored, Network | Secret | Config) else ""


async def _of_deployer(view: Tables, operations: Operations, sources: Sources) -> Sources:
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

"""Adds the risks of changed database passwords to a plan. Pure."""

from msgspec.structs import replace

from manager.apps.history.removed_images import removed_app
from manager.apps.intents.kinds import Intent, Restore
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.password_risks import (
    database_accounts,
    password_risks,
    removed_password_risks,
)
from manager.store.draft import Draft
from manager.store.encryption import Sealer
from manager.store.tables import Tables
from shoal.model.objects import Service
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import may_be_same


def with_password_risks(
    view: Tables, sealer: Sealer, intent: Intent, plan: DeployPlan
) -> DeployPlan:
    """Add the risks, also those of a new service on the data of a removed app."""
    changed = [
        step for step in plan.services if step.action not in (Action.KEEP, Action.REMOVE)
    ]
    pairs = [(old, step.spec) for step in changed for old in _predecessors(step, plan)]
    pairs = [pair for pair in pairs if any(database_accounts(view, *pair))]
    removed = None if isinstance(intent, Restore) else removed_app(view, intent.app.name)
    known = removed.passwords if removed is not None else {}
    if not pairs and not known:
        return plan
    after = Draft(view)
    after.apply(plan.all_changes)
    restored = intent.swap.restored if intent.swap else ()
    risks = [
        risk
        for old, spec in pairs
        if not any(
            may_be_same(volume, storage.source)
            for volume in restored
            for storage in data_mounts(spec).values()
        )
        for risk in password_risks(view, after, sealer, old, spec)
    ]
    for step in changed:
        if step.before is None:
            risks += dict.fromkeys(
                removed_password_risks(view, after, sealer, step.spec, known)
            )
    return replace(plan, risks=(*plan.risks, *risks))


def _predecessors(step: ServiceStep, plan: DeployPlan) -> list[Service]:
    """Return the step's service, or for a new one those that it may be renamed from."""
    if step.before is not None:
        return [step.before]
    return [s.before for s in plan.services if s.before and s.action is Action.REMOVE]

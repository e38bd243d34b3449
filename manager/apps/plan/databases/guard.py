"""Refuses a plan whose PostgreSQL would not open its files, or adds the risks. Pure."""

from msgspec.structs import replace

from manager.apps.intents.kinds import ChangeValues, Deploy, Intent, Rollback, UpdateImages
from manager.apps.plan.databases import wording
from manager.apps.plan.databases.findings import Effect, Findings
from manager.apps.plan.planner import DeployPlan
from manager.state.app_policies.restores import is_being_restored, running_restore
from manager.state.view import View
from shoal.model.apps.risks import RiskKind, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.errors import InvalidArgument
from shoal.model.shoal_labels import CHECK_DATA, is_on


def guarded(view: View, plan: DeployPlan, intent: Intent, found: Findings) -> DeployPlan:
    """Return the plan with the findings as risks or warnings, or raise `InvalidArgument`."""
    specs = {step.spec.name: step.spec for step in plan.services}
    is_rollback, swapped = isinstance(intent, Rollback), set[str]()
    if intent.swap is not None:  # a rollback may also create a service on the restored data
        swapped = {name for name in specs if is_rollback or name in intent.swap.bound}
    exempt = {short_name(specs[name]) for name in swapped}
    overridden = {
        short_name(spec)
        for spec in specs.values()
        if intent.skip_data_check or not is_on(spec.labels, CHECK_DATA, default=True)
    }
    risks, refusals = [risk for risk in found.risks if risk.service not in exempt], []
    awaited = _awaited_volumes(view, intent.app.name)
    for mismatch in found.mismatches:
        is_swapped = mismatch.service in swapped
        if (is_swapped and mismatch.files.type == "volume") or mismatch.files.source in awaited:
            continue
        node = view.node(mismatch.node_id)
        text = wording.problem(mismatch, node.hostname if node else mismatch.node_id)
        risk = service_risk(RiskKind.DATABASE_VERSION, specs[mismatch.service], text)
        if is_swapped or risk.service in overridden or is_being_restored(view, intent.app.name):
            risks.append(replace(risk, only_tells=True))
            continue
        advice = wording.advice(mismatch, intent.app.name, is_rollback=is_rollback)
        if isinstance(intent, ChangeValues) and wording.can_upgrade(mismatch):
            advice += ", after you have only stored the value (`--no-deploy`)"
        refusals.append(f"{risk.message}. {advice}. To start it anyway, {_override(intent)}")
    if refusals:
        raise InvalidArgument.listing(refusals)
    warnings = list(plan.warnings)
    for transition in found.transitions:
        if intent.swap and transition.sources.intersection(intent.swap.restored):
            continue
        risk = service_risk(
            RiskKind.DATABASE_VERSION, specs[transition.service], transition.text
        )
        if transition.effect is Effect.RISK:
            risks.append(risk)
        else:
            warnings.append(risk.message)
    warnings += (risk.message for risk in risks if risk.service in overridden)
    return replace(
        plan,
        risks=(*plan.risks, *dict.fromkeys(r for r in risks if r.service not in overridden)),
        warnings=tuple(dict.fromkeys(warnings)),
    )


def _awaited_volumes(view: View, app: str) -> set[str]:
    """Return the volumes that a restore will fill. Its dump may need the other version."""
    restore, record = running_restore(view, app), view.keyed(UnfinishedRestore, app)
    pending = restore.pending if restore else ()
    empty = record.empty if record else ()
    return {volume.volume for volume in pending} | {volume.volume for volume in empty}


def _override(intent: Intent) -> str:
    is_update = isinstance(intent, UpdateImages) and not intent.is_scheduled
    if is_update or (isinstance(intent, Deploy | Rollback) and not intent.is_from_git):
        return "use --skip-data-check"
    return f"give the service the label {CHECK_DATA}=false"

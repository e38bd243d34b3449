"""Refuses a plan whose PostgreSQL would not open its files, or adds the risks. Pure."""

from msgspec.structs import replace

from manager.apps.intents.kinds import Deploy, Intent, Rollback
from manager.apps.plan.databases import wording
from manager.apps.plan.databases.findings import Findings
from manager.apps.plan.planner import DeployPlan
from manager.view import View
from shoal.model.apps.risks import RiskKind, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.errors import InvalidArgument
from shoal.model.shoal_labels import CHECK_DATA, is_on
from shoal.model.unfinished_restores import UnfinishedRestore
from shoal.model.volume_backups import AppRestore


def guarded(view: View, plan: DeployPlan, intent: Intent, found: Findings) -> DeployPlan:
    """Return the plan with the findings as risks or warnings, or raise `InvalidArgument`."""
    specs = {step.spec.name: step.spec for step in plan.services}
    swapped = specs.keys() & (intent.swap.bound if intent.swap else ())
    exempt = {short_name(specs[name]) for name in swapped}
    overridden = {
        short_name(spec)
        for spec in specs.values()
        if intent.skip_data_check or not is_on(spec.labels, CHECK_DATA, default=True)
    }
    risks, refusals = list(found.risks), []
    awaited = _awaited_volumes(view, intent.app.name)
    for mismatch in found.mismatches:
        if mismatch.service in swapped or mismatch.files.source in awaited:
            continue
        node = view.node(mismatch.node_id)
        text = wording.problem(mismatch, node.hostname if node else mismatch.node_id)
        risk = service_risk(RiskKind.DATABASE_VERSION, specs[mismatch.service], text)
        if risk.service in overridden or _is_restoring(view, intent.app.name):
            risks.append(risk)
            continue
        is_rollback = isinstance(intent, Rollback)
        advice = wording.advice(mismatch, intent.app.name, is_rollback=is_rollback)
        refusals.append(f"{risk.message}. {advice}. To start it anyway, {_override(intent)}")
    if refusals:
        raise InvalidArgument.listing(refusals)
    risks = [risk for risk in risks if risk.service not in exempt]
    return replace(
        plan,
        risks=(*plan.risks, *(risk for risk in risks if risk.service not in overridden)),
        warnings=(*plan.warnings, *(r.message for r in risks if r.service in overridden)),
    )


def _is_restoring(view: View, app: str) -> bool:
    restore = view.keyed(AppRestore, app)
    return restore is not None and not restore.has_ended


def _awaited_volumes(view: View, app: str) -> set[str]:
    """Return the volumes that a restore will fill. Its dump may need the other version."""
    restore, record = view.keyed(AppRestore, app), view.keyed(UnfinishedRestore, app)
    pending = restore.pending if restore and not restore.has_ended else ()
    empty = record.empty if record else ()
    return {volume.volume for volume in pending} | {volume.volume for volume in empty}


def _override(intent: Intent) -> str:
    if isinstance(intent, Deploy | Rollback) and not intent.is_from_git:
        return "use --skip-data-check"
    return f"give the service the label {CHECK_DATA}=false"

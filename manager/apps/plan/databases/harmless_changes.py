"""Drops the risks of sharing or detaching volumes whose files are not at stake.

The files are read at each change, because a volume that had only uploads may have got a
database. Only whether the owner has consented to share a volume is stored.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from manager.agents.node_queries import AskAgent
from manager.apps.plan.databases.recognition import Recognizer
from manager.apps.plan.steps import Action, ServiceStep
from manager.cluster_objects.operations import ClusterOperations
from manager.state.app_policies.restores import is_being_restored
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.api.node_checks.volume_content import Content
from shoal.model.apps.risks import ContentRisk, RiskKind, RiskyChange, plain_risk
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.changes import Change
from shoal.model.objects import Service
from shoal.model.programs.recognition import recognized_programs, with_programs
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.database_mounts import database_mounts
from shoal.model.volumes.locations import SharingConsent


async def without_harmless(
    view: View,
    recognizer: Recognizer,
    risks: Iterable[RiskyChange],
    steps: Sequence[ServiceStep],
) -> tuple[RiskyChange, ...]:
    """Return the risks that remain after a look into their volumes."""
    by_name = {short_name(step.spec): step for step in steps}

    async def remaining(risk: RiskyChange) -> RiskyChange | None:
        if not isinstance(risk, ContentRisk):
            return risk
        is_harmless = await _is_harmless(view, recognizer, risk, by_name[risk.service])
        return None if is_harmless else plain_risk(risk)

    return tuple(dict.fromkeys(filter(None, await run_all(map(remaining, risks)))))


async def remaining_risks(
    operations: ClusterOperations,
    ask: AskAgent,
    service: Service,
    spec: ServiceSpec,
    risks: Iterable[RiskyChange],
) -> tuple[RiskyChange, ...]:
    """Like `without_harmless`, for the update of one service without a plan."""
    view, step = operations.memory, ServiceStep(action=Action.UPDATE, spec=spec, before=service)
    return await without_harmless(view, Recognizer(view, view, operations, ask), risks, [step])


async def _is_harmless(
    view: View, recognizer: Recognizer, risk: ContentRisk, step: ServiceStep
) -> bool:
    is_sharing = risk.kind == RiskKind.VOLUME_SHARED
    spec = step.spec if is_sharing or step.before is None else step.before.spec
    app = app_of(spec.labels)
    if is_being_restored(view, app) or view.keyed(UnfinishedRestore, app) is not None:
        return False  # an empty volume may be waiting for its files
    mounts = {path: one for path, one in data_mounts(spec).items() if one in risk.storages}
    # A database may have its data only in memory so far.
    programs, is_complete = await recognizer.programs(step, spec)
    known = with_programs(spec, {**recognized_programs(spec), **programs})
    if not mounts or not mounts.keys().isdisjoint(database_mounts(known)):
        return False
    accepted = _accepted(view, step.before) if risk.is_of_replicas else ()
    unasked = {path: one for path, one in mounts.items() if one.source not in accepted}
    if unasked and not is_complete:
        return False
    contents = await run_all(recognizer.content(step, *mount) for mount in unasked.items())
    harmless = Content.UPLOADS if is_sharing else Content.LOGS
    return all(content <= harmless for content in contents)


def _accepted(view: View, service: Service | None) -> tuple[str, ...]:
    record = view.keyed(SharingConsent, service.id) if service is not None else None
    return record.sources if record is not None else ()


def storing_consent(
    view: View,
    risks: Iterable[RiskyChange],
    remaining: Sequence[RiskyChange],
    steps: Sequence[ServiceStep],
    now: datetime,
) -> Iterator[Change]:
    """Yield the changes that store which sharing had consent, for a plan that is written."""
    sharing = [risk for risk in risks if isinstance(risk, ContentRisk) and risk.is_of_replicas]
    for step in steps if sharing else ():
        own = [risk for risk in sharing if risk.service == short_name(step.spec)]
        if not own or step.before is None or step.action is not Action.UPDATE:
            continue
        earlier = view.keyed(SharingConsent, step.before.id)
        accepted = set(earlier.sources if earlier else ())
        shared = set(earlier.unasked if earlier else ())
        for risk in own:
            found = accepted if plain_risk(risk) in remaining else shared
            found.update(storage.source for storage in risk.storages)
        mounted = {storage.source for storage in data_mounts(step.spec).values()}
        sources = tuple(sorted(accepted & mounted))
        unasked = tuple(sorted((shared - accepted) & mounted))
        yield from edit(
            view, SharingConsent, step.before.id, now, sources=sources, unasked=unasked
        )

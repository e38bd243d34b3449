"""Finds second writers on shares whose `external` volumes have options only on the nodes."""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, ListedVolume, NodeQueries
from manager.apps.plan.databases.second_writers import driver_options, second_writer_risks
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.api.routes.docker_routes import VOLUME_INSPECT
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.formats.wording import first_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import local_volumes, volume_mounts

_SECONDS = 5.0
_NAMED = 5
_SOME_SHARE = {"type": "nfs", "device": ":/"}
"""Stands for a share that only the unread volumes mount."""


async def with_external_shares(
    view: View, app: str, plan: DeployPlan, ask: AskAgent
) -> DeployPlan:
    """Add the risks. Nodes are asked only about a new mount."""
    steps = [step for step in plan.services if step.action is not Action.REMOVE]
    if not any(
        _sources([step.spec]) - _sources([step.before.spec] if step.before else ())
        for step in steps
    ):
        return plan
    specs = [*(service.spec for service in view.services()), *(step.spec for step in steps)]
    undeclared = _sources(specs) & {name for spec in specs for name in local_volumes(spec)}
    copies = [
        (name, node)
        for node in view.nodes()
        for name in sorted(undeclared.intersection(report_of(view, node.id).other))
    ]
    if not copies:
        return plan
    nodes = {name: node.id for name, node in copies if node.state is not NodeState.DOWN}
    queries = NodeQueries(ask, _SECONDS)
    found = await run_all(
        queries.read_or_none(node, VOLUME_INSPECT.path(name=name), ListedVolume)
        for name, node in nodes.items()
    )
    options = {volume.name: volume.options or {} for volume in found if volume is not None}
    known = {(risk.kind, risk.service) for risk in plan.risks}
    risks = second_writer_risks(view, app, plan.services, options)
    new = list(dict.fromkeys(risk for risk in risks if (risk.kind, risk.service) not in known))
    known |= {(risk.kind, risk.service) for risk in new}
    if unread := {name for name, _ in copies} - options.keys():
        possible = _possible_writers(view, app, plan, specs, options, unread)
        new += (risk for risk in possible if (risk.kind, risk.service) not in known)
    return replace(plan, risks=(*plan.risks, *new))


def _possible_writers(
    view: View,
    app: str,
    plan: DeployPlan,
    specs: Iterable[ServiceSpec],
    options: Mapping[str, Mapping[str, str]],
    unread: set[str],
) -> Iterator[RiskyChange]:
    """Yield the risks that arise if the unread volumes mount any share that is in use."""
    declared = (driver_options(mount) for spec in specs for mount in volume_mounts(spec))
    shares = {
        frozenset(share.items())
        for share in (_SOME_SHARE, *options.values(), *declared)
        if share
    }
    services = {
        risk.service
        for share in shares
        for risk in second_writer_risks(
            view, app, plan.services, {**options, **{name: dict(share) for name in unread}}
        )
    }
    text = (
        "Shoal cannot tell whether another service writes to the same share, which corrupts a"
        " database. Try again when the nodes with these volumes respond:"
        f" {first_names(sorted(unread), _NAMED)}"
    )
    for step in plan.services:
        if short_name(step.spec) in services:
            yield service_risk(RiskKind.VOLUME_SHARED, step.spec, text)


def _sources(specs: Iterable[ServiceSpec]) -> set[str]:
    return {storage.source for spec in specs for storage in data_mounts(spec).values()}

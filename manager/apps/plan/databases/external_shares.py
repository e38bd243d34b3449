"""Finds second writers on shares whose `external` volumes have options only on the nodes."""

from collections.abc import Iterable

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, ListedVolume, NodeQueries
from manager.apps.plan.databases.second_writers import second_writer_risks
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.api.routes.docker_routes import VOLUME_INSPECT
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import local_volumes

_SECONDS = 5.0


async def with_external_shares(
    view: View, app: str, plan: DeployPlan, ask: AskAgent
) -> DeployPlan:
    """Add the risks, as far as nodes respond. They are asked only about a new mount."""
    steps = [step for step in plan.services if step.action is not Action.REMOVE]
    if not any(
        _sources([step.spec]) - _sources([step.before.spec] if step.before else ())
        for step in steps
    ):
        return plan
    specs = [*(service.spec for service in view.services()), *(step.spec for step in steps)]
    undeclared = _sources(specs) & {name for spec in specs for name in local_volumes(spec)}
    nodes = {
        name: node.id
        for node in view.nodes()
        if node.state is not NodeState.DOWN
        for name in sorted(undeclared.intersection(report_of(view, node.id).other))
    }
    queries = NodeQueries(ask, _SECONDS)
    found = await run_all(
        queries.read_or_none(node, VOLUME_INSPECT.path(name=name), ListedVolume)
        for name, node in nodes.items()
    )
    if not (options := {v.name: v.options for v in found if v is not None and v.options}):
        return plan
    known = {(risk.kind, risk.service) for risk in plan.risks}
    risks = second_writer_risks(view, app, plan.services, options)
    new = dict.fromkeys(risk for risk in risks if (risk.kind, risk.service) not in known)
    return replace(plan, risks=(*plan.risks, *new))


def _sources(specs: Iterable[ServiceSpec]) -> set[str]:
    return {storage.source for spec in specs for storage in data_mounts(spec).values()}

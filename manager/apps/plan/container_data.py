"""Asks nodes which data outside volumes a command would lose, before it ends containers."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from urllib.parse import urlencode

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.kept_data import by_service, lost_data
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.drain_risks import left_snapshots
from manager.apps.services.service_risks import stop_risks
from manager.state.lifecycle import container_data as rule
from manager.state.lifecycle.kept_files import holders, stored_paths
from manager.state.sidecars import linked_services
from manager.state.view import View, is_lost
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all
from shoal.model.api.host_usage import SEARCH_SECONDS, HostUsage
from shoal.model.api.routes.shoal_routes import HOST_USAGE
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.volumes.container_data import ContainerData, FoundData

_SECONDS = SEARCH_SECONDS + 1


async def restart_risks(
    view: Memory, named: Iterable[Service], ask: AskAgent
) -> tuple[RiskyChange, ...]:
    """Return the risks of stopping or restarting services, and so their sidecars."""
    ending = [
        service for owner in named for service in (owner, *view.sidecars_of(owner.spec.name))
    ]
    specs: dict[str, ServiceSpec] = {service.id: service.spec for service in ending}
    found = await lost_data(view, await _containers(view, specs, ask), specs)
    lost = (
        _risk(spec, _replacement(view, spec, found[key]))
        for key, spec in specs.items()
        if key in found
    )
    return (*stop_risks(view, ending), *lost)


async def deletion_risks(
    view: View, service: Service, scaled: ServiceSpec, ask: AskAgent
) -> tuple[RiskyChange, ...]:
    """Return the risks of the containers that scaling a service deletes."""
    if most_replicas(scaled) >= most_replicas(service.spec):
        return ()
    found = await _data_at_risk(view, {service.id: service.spec}, ask)
    return tuple(
        _risk(service.spec, _removal(view, service.spec, own)) for own in found.values()
    )


async def removal_risks(view: View, service: Service, ask: AskAgent) -> list[RiskyChange]:
    """Return the risks of removing one service's containers for good."""
    found = await _data_at_risk(view, {service.id: service.spec}, ask)
    lost = (_risk(service.spec, _deletion(view, service.spec, own)) for own in found.values())
    return [*stop_risks(view, [service]), *lost]


async def promotion_risks(view: View, app: str, ask: AskAgent) -> list[RiskyChange]:
    """Return the risks of replacing the old version's containers. The new labels count."""
    specs: dict[str, ServiceSpec] = {}
    for service in view.services_of_app(app):
        canary = view.keyed(Canary, service.id)
        if canary is not None and canary.phase is CanaryPhase.SERVING:
            version = view.keyed(AppVersion, f"{app}/{canary.app_version}")
            new = version.services.get(service.spec.name) if version else None
            specs[service.id] = replace(service.spec, labels=(new or service.spec).labels)
    found = await _data_at_risk(view, specs, ask)
    return [
        _risk(specs[key], _replacement(view, specs[key], own)) for key, own in found.items()
    ]


async def has_data_now(view: View, service: Service, ask: AskAgent) -> bool:
    """Whether a new search finds data. The one in a node's report may be an hour old."""
    members = (service, *linked_services(view, service.spec))
    return bool(await _data_at_risk(view, {s.id: s.spec for s in members}, ask))


async def removal_warnings(view: View, app: str, ask: AskAgent) -> tuple[str, ...]:
    """Return a warning for each service whose data is deleted with its containers."""
    specs: dict[str, ServiceSpec] = {s.id: s.spec for s in view.services_of_app(app)}
    found = await _data_at_risk(view, specs, ask)
    return tuple(
        sorted(
            _risk(specs[key], _deletion(view, specs[key], own)).message
            for key, own in found.items()
        )
    )


async def node_data_risks(view: View, node: NodeID, ask: AskAgent) -> tuple[RiskyChange, ...]:
    """Return the risks of draining a node. It has several apps, so they give full names."""
    services = (view.service(task.service_id) for task in view.tasks_of_node(node))
    specs: dict[str, ServiceSpec] = {s.id: s.spec for s in services if s is not None}
    reports = await _containers(view, specs, ask, only_on=node)
    found = by_service(reports)
    texts = {
        (specs[key].name, _replacement(view, specs[key], own)) for key, own in found.items()
    }
    texts.update(
        (specs[data.service].name, text)
        for data in reports
        for text in left_snapshots(view, node, data)
    )
    return tuple(
        RiskyChange(
            kind=RiskKind.OUTSIDE_VOLUMES, service=name, message=f"service {name}: {text}"
        )
        for name, text in sorted(texts)
    )


async def with_container_data(
    view: View, memory: Memory, plan: DeployPlan, ask: AskAgent
) -> DeployPlan:
    """Add a risk for each service whose data the plan loses. `view` is the plan's copy."""
    steps: dict[str, tuple[ServiceStep, Service]] = {
        step.before.id: (step, step.before)
        for step in plan.services
        if step.before is not None and (_deletes_containers(step) or step.replaces_tasks)
    }
    # The new labels count, so that the deploy that ignores the files goes on.
    specs = {
        key: replace(before.spec, labels=step.spec.labels)
        for key, (step, before) in steps.items()
    }
    risks = list(plan.risks)
    successors = {
        key: step.spec for key, (step, _) in steps.items() if not _deletes_containers(step)
    }
    planned = [step.spec for step in plan.services if step.action is not Action.REMOVE]
    containers = await _containers(view, specs, ask)
    for service_id, found in (await lost_data(memory, containers, successors, planned)).items():
        step, before = steps[service_id]
        if _deletes_containers(step):
            risks.append(_risk(step.spec, _removal(view, before.spec, found)))
        else:
            risks.append(_risk(step.spec, _replacement(view, step.spec, found)))
    return replace(plan, risks=tuple(risks))


def _deletes_containers(step: ServiceStep) -> bool:
    if step.action in (Action.REMOVE, Action.RECREATE):
        return True
    return step.before is not None and most_replicas(step.spec) < most_replicas(
        step.before.spec
    )


def _risk(spec: ServiceSpec, text: str) -> RiskyChange:
    return service_risk(RiskKind.OUTSIDE_VOLUMES, spec, text)


def _replacement(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    return (
        f"its container has {rule.described(found)} outside its volumes, and a new container"
        f" starts without those files. {_safe_way(view, spec, found)}"
    )


def _removal(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    return (
        f"a container that this change removes has {rule.described(found)} outside its volumes,"
        f" and those files are deleted with it. {_safe_way(view, spec, found)}"
    )


def _deletion(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    return (
        f"its container has {rule.described(found)} outside its volumes, and those files are"
        f" deleted with it. {_safe_way(view, spec, found)}"
    )


def _safe_way(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    way = f"`shoal status {app_of(spec.labels)}` shows how to copy them into a volume"
    if rule.fits_new_volumes(spec, found):
        way = f"To keep them, {rule.new_volume_advice(view, spec, found)}"
    label = rule.ignoring_label(spec, [data.path for data in found])
    return f"{way}. If they may always be lost, add {label} to its deploy.labels"


async def _data_at_risk(
    view: View, services: Mapping[str, ServiceSpec], ask: AskAgent
) -> dict[str, list[FoundData]]:
    """Return the data of the services' present containers, by service ID."""
    return by_service(await _containers(view, services, ask))


async def _containers(
    view: View,
    services: Mapping[str, ServiceSpec],
    ask: AskAgent,
    *,
    only_on: NodeID | None = None,
) -> list[ContainerData]:
    """Return the running containers with data, and the ended ones that would pass it on.

    For a node that does not respond, the last status of each task counts.
    """
    specs = {key: spec for key, spec in services.items() if rule.is_checked(view, spec)}
    of_nodes: dict[NodeID, set[str]] = {}
    for service_id in specs:
        for node in _nodes_to_ask(view, ServiceID(service_id)):
            if only_on in (None, node):
                of_nodes.setdefault(node, set()).add(service_id)
    queries = NodeQueries(ask, _SECONDS)
    usages = await run_all(
        queries.read_or_none(node, _target(asked), HostUsage)
        for node, asked in of_nodes.items()
    )
    answered = {node for node, usage in zip(of_nodes, usages, strict=True) if usage}
    reports = [data for usage in usages if usage for data in usage.container_data]
    found = [data for data in reports if data.service in specs and data.ended_at is None]
    for service in filter(None, (view.service(ServiceID(key)) for key in specs)):
        found += (
            _last_report(task, reports)
            for task in holders(view, service)
            if task.node_id in of_nodes and (task.ended or task.node_id not in answered)
        )
    return [rule.at_risk(specs[data.service], data) for data in found]


def _last_report(task: Task, reports: Iterable[ContainerData]) -> ContainerData:
    container = task.status.container.container_id if task.status.container else ""
    stored = ContainerData(
        service=task.service_id,
        container=container,
        started_at=task.created_at,
        ended_at=task.status.timestamp if task.ended else None,
        found=tuple(FoundData(kind="", path=path, directory="") for path in stored_paths(task)),
    )
    return next((data for data in reports if data.container == container), stored)


def _nodes_to_ask(view: View, service: ServiceID) -> Iterator[NodeID]:
    for task in view.tasks_of_service(service):
        node = view.node(task.node_id) if task.node_id else None
        runs = not task.ended and task.status.state >= TaskState.STARTING
        if node is not None and not is_lost(node) and (runs or stored_paths(task)):
            yield node.id


def _target(services: Iterable[str]) -> str:
    query = urlencode([("service", service) for service in sorted(services)])
    return f"{HOST_USAGE.path()}?{query}"

"""Finds the data outside volumes that a command would lose, before it ends containers."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from shlex import join

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.intents.kinds import Intent
from manager.apps.plan.canary.ending import (
    candidates_ended_by,
    candidates_ended_with,
    routed_candidates,
    shrinking_candidate,
    tested_spec,
)
from manager.apps.plan.container_search import Search, search_containers
from manager.apps.plan.kept_data import by_service, lost_data
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.drain_risks import left_snapshots
from manager.apps.services.service_risks import canary_risks, stop_risks
from manager.state.app_policies import container_data as rule
from manager.state.sidecars import linked_services
from manager.state.view import View
from manager.store.memory import Memory
from shoal.model.apps.lifecycle import origin_name
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.canary.records import Canary, CanaryPhase, is_candidate
from shoal.model.formats.wording import first_names
from shoal.model.ids import SHORT_ID_LENGTH, NodeID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import ContainerData, FoundData

_NAMED = 5

_Found = Mapping[str, Sequence[FoundData]]
_Wording = Callable[[View, ServiceSpec, Sequence[FoundData]], str]


async def restart_risks(
    view: Memory, named: Iterable[Service], ask: AskAgent, *, ends_canaries: bool = False
) -> tuple[RiskyChange, ...]:
    """Return the risks of stopping or restarting services, and so their sidecars."""
    ending = [
        service for owner in named for service in (owner, *view.sidecars_of(owner.spec.name))
    ]
    specs: dict[str, ServiceSpec] = {service.id: service.spec for service in ending}
    candidates = candidates_ended_with(view, ending, always=ends_canaries)
    search = await search_containers(view, specs | candidates, ask)
    found = await lost_data(view, search.containers, specs)
    lost = _risks(view, specs | candidates, found, search, _replacement)
    return (*stop_risks(view, ending), *lost)


async def deletion_risks(
    view: View, service: Service, scaled: ServiceSpec, ask: AskAgent
) -> tuple[RiskyChange, ...]:
    """Return the risks of the containers that scaling a service deletes."""
    if most_replicas(scaled) >= most_replicas(service.spec):
        return ()
    specs = {service.id: service.spec, **shrinking_candidate(view, service, scaled)}
    return tuple(await _ending_risks(view, specs, ask, _removal))


async def removal_risks(view: View, service: Service, ask: AskAgent) -> list[RiskyChange]:
    """Return the risks of removing one service's containers for good."""
    specs = {service.id: service.spec, **candidates_ended_with(view, [service])}
    return [*stop_risks(view, [service]), *await _ending_risks(view, specs, ask, _deletion)]


async def promotion_risks(view: View, app: str, ask: AskAgent) -> list[RiskyChange]:
    """Return the risks of ending the old version and its canaries. The new labels count."""
    specs: dict[str, ServiceSpec] = {}
    for service in view.services_of_app(app):
        canary = view.keyed(Canary, service.id)
        if canary is not None and canary.phase is CanaryPhase.SERVING:
            new = tested_spec(view, canary, service)
            specs[service.id] = replace(service.spec, labels=new.labels)
    candidates = routed_candidates(view, app) if specs else {}
    return await _ending_risks(view, specs | candidates, ask, _replacement)


async def abort_risks(view: View, app: str, ask: AskAgent) -> list[RiskyChange]:
    """Return the risks of removing the canaries. It is urgent, so no node is asked twice."""
    specs = routed_candidates(view, app)
    search = await search_containers(view, specs, ask, patience=0)
    lost = _risks(view, specs, by_service(search.containers), search, _deletion)
    return [*canary_risks(view, app), *lost]


async def has_data_now(view: View, service: Service, ask: AskAgent) -> bool:
    """Whether a new search finds data, or fails. That of a node's report may be an hour old."""
    specs: dict[str, ServiceSpec] = {
        member.id: member.spec for member in (service, *linked_services(view, service.spec))
    }
    search = await search_containers(view, specs, ask, patience=0)
    return bool(by_service(search.containers) or search.silent)


async def removal_warnings(view: View, app: str, ask: AskAgent) -> tuple[str, ...]:
    """Return a warning for each service whose data is deleted with its containers."""
    specs: dict[str, ServiceSpec] = {s.id: s.spec for s in view.services_of_app(app)}
    risks = await _ending_risks(view, specs | routed_candidates(view, app), ask, _deletion)
    return tuple(sorted(risk.message for risk in risks))


async def node_data_risks(view: View, node: NodeID, ask: AskAgent) -> tuple[RiskyChange, ...]:
    """Return the risks of draining a node. It has several apps, so they give full names."""
    services = (view.service(task.service_id) for task in view.tasks_of_node(node))
    specs: dict[str, ServiceSpec] = {s.id: s.spec for s in services if s is not None}
    search = await search_containers(view, specs, ask, only_on=node)
    found = by_service(search.containers)
    texts = {
        (specs[key].name, text)
        for key, text in _texts(view, specs, found, search, _replacement)
    }
    texts.update(
        (specs[data.service].name, text)
        for data in search.containers
        for text in left_snapshots(view, node, data)
    )
    return tuple(
        RiskyChange(
            kind=RiskKind.OUTSIDE_VOLUMES, service=name, message=f"service {name}: {text}"
        )
        for name, text in sorted(texts)
    )


async def with_container_data(
    view: View, memory: Memory, intent: Intent, plan: DeployPlan, ask: AskAgent
) -> DeployPlan:
    """Add a risk for each service whose data the plan loses. `view` is the plan's copy."""
    steps: dict[str, tuple[ServiceStep, Service]] = {
        step.before.id: (step, step.before)
        for step in plan.services
        if step.before is not None and (step.deletes_containers or step.replaces_tasks)
    }
    # The new labels count, so that the deploy that ignores the files goes on.
    specs = {
        key: replace(before.spec, labels=step.spec.labels)
        for key, (step, before) in steps.items()
    }
    candidates = candidates_ended_by(view, intent, plan)
    successors = {
        key: step.spec for key, (step, _) in steps.items() if not step.deletes_containers
    }
    planned = [step.spec for step in plan.services if step.action is not Action.REMOVE]
    search = await search_containers(memory, specs | candidates, ask)
    found = await lost_data(memory, search.containers, successors, planned)
    removed = {key: spec for key, spec in specs.items() if key not in successors}
    return replace(
        plan,
        risks=(
            *plan.risks,
            *_risks(view, removed, found, search, _removal),
            *_risks(view, successors | candidates, found, search, _replacement),
        ),
    )


async def _ending_risks(
    view: View, specs: Mapping[str, ServiceSpec], ask: AskAgent, wording: _Wording
) -> list[RiskyChange]:
    """Return the risks of ending these services' containers, whose files no task gets."""
    search = await search_containers(view, specs, ask)
    return _risks(view, specs, by_service(search.containers), search, wording)


def _risks(
    view: View,
    specs: Mapping[str, ServiceSpec],
    found: _Found,
    search: Search,
    wording: _Wording,
) -> list[RiskyChange]:
    texts = _texts(view, specs, found, search, wording)
    return [service_risk(RiskKind.OUTSIDE_VOLUMES, specs[key], text) for key, text in texts]


def _texts(
    view: View,
    specs: Mapping[str, ServiceSpec],
    found: _Found,
    search: Search,
    wording: _Wording,
) -> Iterator[tuple[str, str]]:
    """Yield the ID of each service that loses data or may lose some, and what to say."""
    for key, spec in specs.items():
        if key in found and is_candidate(spec.labels):
            yield (
                key,
                _canary(spec, [data for data in search.containers if data.service == key]),
            )
        elif key in found:
            yield key, wording(view, spec, found[key])
        elif nodes := search.silent.get(key):
            text = (
                "Shoal cannot tell whether its containers have data outside their volumes,"
                f" which would be lost. Try again when {first_names(sorted(nodes), _NAMED)}"
                " responds, or is down"
            )
            yield key, text


def _canary(spec: ServiceSpec, containers: Sequence[ContainerData]) -> str:
    """`shoal cp` reaches a candidate only by the IDs of its containers."""
    found = [finding for data in containers for finding in data.found]
    label = rule.ignoring_label(spec, [data.path for data in found])
    service = short_name(replace(spec, name=origin_name(spec.labels)))
    copies = [
        join(("shoal", "cp", "--stopped", data.container[:SHORT_ID_LENGTH], source, "."))
        for data in containers
        for source in (f"{app_of(spec.labels)}/{service}:{own.path}" for own in data.found)
    ]
    return (
        f"this canary has {rule.described(found)} outside its volumes, and those files are"
        " deleted with its containers. To keep them, first run"
        f" {first_names([f'`{copy}`' for copy in sorted(copies)], _NAMED)}. If they may"
        f" always be lost, add {label} to the deploy.labels of {service}"
    )


def _removal(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    return (
        f"a container that this change removes has {rule.described(found)} outside its volumes,"
        f" and those files are deleted with it. {_safe_way(view, spec, found)}"
    )


def _replacement(view: View, spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    return (
        f"its container has {rule.described(found)} outside its volumes, and a new container"
        f" starts without those files. {_safe_way(view, spec, found)}"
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

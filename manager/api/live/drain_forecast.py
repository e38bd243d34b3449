"""Forecasts a node's drain or failure by simulating the leader on a copy of the state."""

from collections import Counter
from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.apps.plan.dry_run import Simulation, without_pauses
from manager.apps.services.drain_risks import dispensable_members, drain_risks
from manager.monitoring.problems.quorum import quorum_of
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.slots.turns import pace_of
from manager.state.serving import gets_requests, is_deployed_app
from manager.state.view import View, public_addresses_of
from manager.store.tables import Tables
from shoal.model.api.hosts import HostForecast, ServiceForecast
from shoal.model.apps.versions import app_of
from shoal.model.changes import Delete, Update
from shoal.model.defaults import ingress_ports, is_job, moves_start_first
from shoal.model.ids import IdSource
from shoal.model.objects import Node, Service, Task
from shoal.model.states import Availability, NodeState, TaskState
from shoal.model.volumes.locations import VolumeClaim
from shoal.model.volumes.written_volumes import NodeWrittenVolumes


def drain_forecast(today: Tables, node: Node, now: datetime, ids: IdSource) -> HostForecast:
    """Forecast the effect of `--availability drain`."""
    drained = replace(node, spec=replace(node.spec, availability=Availability.DRAIN.value))
    simulation = Simulation(today, now, ids)
    affected = dict.fromkeys(task.service_id for task in today.tasks_of_node(node.id))
    paced = (s for s in map(today.service, affected) if s and _moves_at_once(today, s))
    simulation.run([*(without_pauses(today, Update(s)) for s in paced), Update(drained)])
    notice = "Containers that belong to no service keep running."
    notices = (notice, "It stays a manager.") if node.manager else (notice,)
    services = _services(today, simulation.view, drained)
    waiting = {task.service_spec.name for task in simulation.view.pending_tasks()}
    members = waiting.intersection(dispensable_members(today, node))
    return HostForecast(
        services=services,
        loses_quorum=False,
        notices=notices,
        risks=drain_risks(today, node),
        staying=tuple(sorted(members.union(_staying(simulation, node)))),
    )


def _staying(drained: Simulation, node: Node) -> tuple[str, ...]:
    """Return the waiting services that would start if written anonymous volumes did not pin.

    This continues the simulation.
    """
    # COMPAT(input 0.4): Such services moved before 0.5, so `shoal node drain --wait` does not
    # fail for them.
    view = drained.view
    pinning = {name for s in view.services() for name in pinning_paths(view, s).values()}
    claims = [
        c for c in view.all_keyed(VolumeClaim) if c.node_id == node.id and c.volume in pinning
    ]
    if not claims:
        return ()
    waiting = {task.service_spec.name for task in view.pending_tasks()}
    drained.run([*map(Delete, claims), *map(Delete, view.all_keyed(NodeWrittenVolumes))])
    return tuple(sorted(waiting - {task.service_spec.name for task in view.pending_tasks()}))


def loss_forecast(today: Tables, node: Node, now: datetime, ids: IdSource) -> HostForecast:
    """Forecast the effect of the node failing now."""
    down = replace(node, state=NodeState.DOWN, session=None, lost_since=now, down_since=now)
    simulation, loses_quorum = (
        Simulation(today, now, ids),
        quorum_of(today, {node.id}).spare < 0,
    )
    if loses_quorum:
        simulation.view.apply([Update(down)])
    else:
        simulation.run([Update(down)])
    services = _services(today, simulation.view, down)
    if loses_quorum:
        reason = "without a quorum no task is replaced"
        services = tuple(
            replace(service, unplaced=service.tasks, reason=reason) for service in services
        )
    notices = tuple(_loss_notices(today, node))
    return HostForecast(services=services, loses_quorum=loses_quorum, notices=notices)


def _loss_notices(view: View, node: Node) -> Iterator[str]:
    if node.manager is not None:
        quorum = quorum_of(view, {node.id})
        yield f"{quorum.sentence}." if quorum.managers > 1 else "It is the only manager."
    addresses = " and ".join(public_addresses_of(view, node))
    if addresses and any(ingress_ports(service.endpoint.ports) for service in view.services()):
        yield f"Published ports are no longer reachable at {addresses}."


def _services(today: View, later: View, node: Node) -> tuple[ServiceForecast, ...]:
    counts = Counter(task.service_id for task in today.tasks_of_node(node.id) if _lives(task))
    services = filter(None, map(today.service, counts))
    found = (_service(today, later, node, service, counts[service.id]) for service in services)
    return tuple(sorted(found, key=lambda f: (f.left > 0, not f.unplaced, not f.gap, f.name)))


def _moves_at_once(view: View, service: Service) -> int:
    """Return how many of the service's replicas a drain moves at a time; 0 for all."""
    is_app = is_deployed_app(view, app_of(service.spec.labels))
    return pace_of(service).parallelism if is_app and not is_job(service.spec) else 0


def _lives(task: Task) -> bool:
    return task.wanted and not task.ended


def _service(
    today: View, later: View, node: Node, service: Service, count: int
) -> ServiceForecast:
    tasks = [t for t in later.tasks_of_service(service.id) if t.wanted and t.node_id != node.id]
    new = [task for task in tasks if today.task(task.id) is None]
    waiting = [task for task in new if task.status.state <= TaskState.PENDING]
    hosts = (
        later.node(t.node_id) for t in new if t.node_id and t.status.state > TaskState.PENDING
    )
    stay = [
        task
        for task in later.tasks_of_service(service.id)
        if today.task(task.id) is not None and gets_requests(later, task)
    ]
    moves = Counter(host.name for host in hosts if host)
    starts_first = moves_start_first(service.spec)
    takes_turns = 0 < _moves_at_once(today, service) < moves.total()
    is_seamless = (
        (starts_first or takes_turns) and bool(moves) and node.state is not NodeState.DOWN
    )
    return ServiceForecast(
        name=service.spec.name,
        tasks=count,
        moves=dict(sorted(moves.items())),
        unplaced=len(waiting),
        reason=waiting[0].status.err if waiting else "",
        left=len(stay) + moves.total(),
        gap=not (stay or is_seamless or is_job(service.spec)),
    )

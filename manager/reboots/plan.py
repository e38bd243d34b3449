"""Forecasts a rolling reboot by simulating the leader on a copy of the state."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from shlex import quote

from manager.apps.plan.dry_run import Simulation
from manager.apps.services.member_readiness import Presences
from manager.apps.services.service_risks import migration_risks
from manager.reboots.obstacles import (
    before_moves,
    failed_updates,
    groups_on,
    returns_after_reboot,
    serves_elsewhere,
)
from manager.reboots.requests import new_queue, why_needed
from manager.state.keyed_changes import delete, put
from manager.state.serving import gets_requests
from manager.state.sidecars import is_living
from manager.state.view import View, loses_quorum, managers_in
from manager.store.tables import Tables
from shoal.model.api.reboots import PlannedReboot, RebootPlan
from shoal.model.apps.risks import RiskyChange
from shoal.model.defaults import is_job
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.nodes.reboots import RollingReboot, Selection
from shoal.model.objects import Node, Service
from shoal.model.shutdowns import SHUTDOWN_LIMIT, NodeShutdown, outlasts_shutdown


def reboot_plan(
    today: Tables, nodes: Sequence[Node], leader: NodeID | None, now: datetime, ids: IdSource
) -> RebootPlan:
    """Forecast each turn from the places in which the earlier turns leave the tasks."""
    managers, planned, warnings = len(managers_in(today)), [], list[str]()
    simulation = Simulation(today, now, ids)
    later = simulation.view
    for position, node in enumerate(nodes):
        services = [s for s in _services_on(later, node.id) if not is_job(s.spec)]
        queue = new_queue(later, Selection.NAMED, nodes[position:], "plan", now)
        interrupted = _move_tasks(simulation, queue, services)
        stops = [s for s in services if not serves_elsewhere(later, s, node.id)]
        restarts = [s for s in services if s.id in interrupted and s not in stops]
        planned.append(
            PlannedReboot(
                id=node.id,
                name=node.name,
                role="leader" if node.id == leader else node.spec.role,
                needed=why_needed(today, node.id),
                stops=tuple(service.spec.name for service in stops),
                restarts=tuple(service.spec.name for service in restarts),
                loses_quorum=loses_quorum(today, node),
            )
        )
        warnings += _warnings(later, node)
        simulation.run(delete(later, NodeShutdown, node.id))
        if position:
            warnings += (f"{node.name} waits for {w}" for w in failed_updates(today, node))
    waits_for = before_moves(today, nodes[0], Presences(today), now) if nodes else ""
    return RebootPlan(
        nodes=tuple(planned),
        managers=managers,
        warnings=tuple(warnings),
        waits_for=waits_for,
        risks=reboot_risks(today, nodes),
    )


def reboot_effects(view: View, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield what the owner agrees to with a plan: the nodes, and any loss of the quorum."""
    for node in nodes:
        quorum = ", and the managers have no quorum meanwhile" * loses_quorum(view, node)
        yield f"{node.name} reboots{quorum}"


def reboot_risks(view: View, nodes: Sequence[Node]) -> tuple[RiskyChange, ...]:
    """Return the risks of rebooting these nodes now."""
    return tuple(migration_risks(view, (t for n in nodes for t in view.tasks_of_node(n.id))))


def _move_tasks(
    simulation: Simulation, queue: RollingReboot, services: Sequence[Service]
) -> set[ServiceID]:
    """Begin the queue's first turn, and return the services that have no task at some point."""
    view, first, interrupted = simulation.view, queue.nodes[0], set[ServiceID]()
    mark = NodeShutdown(
        id=NodeShutdown.id_for(first.node_id),
        created_at=queue.since,
        boot_id=first.boot_id,
        is_requested=True,
    )

    def observe() -> None:
        for service in services:
            if not any(gets_requests(view, t) for t in view.tasks_of_service(service.id)):
                interrupted.add(service.id)

    simulation.run([put(view, queue), put(view, mark)], observe)
    return interrupted


def _services_on(view: View, node: NodeID) -> list[Service]:
    ids = {task.service_id for task in view.tasks_of_node(node) if gets_requests(view, task)}
    return sorted(filter(None, map(view.service, ids)), key=lambda service: service.spec.name)


def _warnings(later: View, node: Node) -> Iterator[str]:
    name, staying = node.name, _services_on(later, node.id)
    for group in groups_on(later, node.id):
        if len(set(group.services) - {s.spec.name for s in staying}) < group.majority:
            yield (
                f"the members of {group.name} ({', '.join(group.services)}) have no majority"
                f" while {name} reboots"
            )
    for service in staying:
        if not returns_after_reboot(service):
            yield f"the reboot of {name} ends the running task of {service.spec.name}"
    specs = (task.service_spec for task in later.tasks_of_node(node.id) if is_living(task))
    for long in sorted({s.name for s in specs if outlasts_shutdown(s)} - {PROXY_SERVICE}):
        yield (
            f"{long} may not get its whole stop grace period on {name}: {SHUTDOWN_LIMIT}. To"
            f" give it all, first run `shoal node drain --wait {quote(name)}`"
        )

"""The problem of a service whose replicas share a node, although they need not."""

from collections.abc import Container, Iterator, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.monitoring.problems.advice import would_take
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions, deploy_again
from manager.monitoring.problems.wording import listed, sentences
from manager.orchestration.scheduler.movable import (
    failed_nodes,
    may_move,
    moves_unnoticed,
    nodes_with_room,
    takes_part,
)
from manager.orchestration.scheduler.path_pins import pins_of
from manager.orchestration.scheduler.volume_hosts import has_local_data
from manager.state.app_policies.found_data import has_found_data
from manager.state.serving import gets_requests, is_deployed_app
from manager.state.view import View, is_shutting_down
from shoal.model.api.problems import ON_ONE_NODE, Action, Problem, ProblemKind, Severity
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.defaults import Mode, mode_of
from shoal.model.objects import Node, Service, Task
from shoal.model.shoal_labels import REBALANCE
from shoal.model.shutdowns import NodeShutdown
from shoal.model.sidecars import is_sidecar

SETTLED_AFTER = timedelta(minutes=1)
"""Longer than replicas share a node in a deploy, or between two steps of a rolling reboot."""


def crowded_services(view: View, facts: Facts, troubled: Container[str]) -> Iterator[Problem]:
    """Yield a problem for each otherwise healthy service that rebalancing will not spread."""
    for service in view.services() if facts.quorum else ():
        spec = service.spec
        if spec.name in troubled or not (tasks := _crowded_tasks(view, service)):
            continue
        since = sorted(task.status.timestamp for task in tasks)[1] + SETTLED_AFTER
        home = view.node(tasks[0].node_id) if tasks[0].node_id else None
        if since > facts.now or home is None or is_shutting_down(view, home.id):
            continue
        if has_local_data(view, tasks[0]) or pins_of(view, spec):
            continue  # `node_dependencies` names these
        others = [n for n in _other_nodes(view, service, tasks, since) if n.id != home.id]
        failed = failed_nodes(view, service)
        untried = [node for node in others if node.id not in failed]
        is_rebalanced = takes_part(view, service) and may_move(view, service, tasks)
        if others and not (untried and is_rebalanced):
            problem = _problem(view, service, home.name, len(tasks), untried)
            yield replace(problem, since=since)


def _crowded_tasks(view: View, service: Service) -> list[Task]:
    """Return the running replicas, if there are several and all are on one node."""
    spec = service.spec
    if mode_of(spec) is not Mode.REPLICATED or is_temporary(spec.labels) or is_sidecar(spec):
        return []
    tasks = {t.slot: t for t in view.tasks_of_service(service.id) if gets_requests(view, t)}
    is_crowded = len(tasks) > 1 and len({task.node_id for task in tasks.values()}) == 1
    return list(tasks.values()) if is_crowded else []


def _other_nodes(
    view: View, service: Service, tasks: Sequence[Task], since: datetime
) -> Iterator[Node]:
    """Yield the nodes that could take a replica. A reboot does not interrupt the problem."""
    yield from nodes_with_room(view, tasks)
    for node in view.nodes():
        shutdown = view.keyed(NodeShutdown, node.id)
        if shutdown and shutdown.created_at >= since and would_take(node, service, tasks[0]):
            yield node


def _problem(
    view: View, service: Service, home: str, replicas: int, others: Sequence[Node]
) -> Problem:
    name, make = service.spec.name, ServiceActions(view, [service.spec])
    actions: tuple[Action, ...] = (make.tasks(),)
    cause = "Its last task on each other node has failed"
    if others and has_found_data(view, service):
        cause = "Shoal moves none of them until their data is in a volume, or is ignored"
    elif others:
        cause = f"A replica could run on {listed(sorted(node.name for node in others))}"
        label = "Spread them by replacing its tasks"
        if not moves_unnoticed(view, service):
            label += "; each may stop first, and a move loses files outside named volumes"
        actions = (make.restart(label), _lasting_fix(view, service))
    return Problem(
        id=f"{ON_ONE_NODE}{name}",
        kind=ProblemKind.BELOW_REPLICAS,
        severity=Severity.WARNING,
        title=f"All {replicas} replicas of {name} run on one node, {home}",
        reason=sentences(f"If {home} fails, the service stops until they are replaced", cause),
        services=(name,),
        hosts=(home,),
        actions=actions,
    )


def _lasting_fix(view: View, service: Service) -> Action:
    spec = service.spec
    is_earlier = is_deployed_app(view, app_of(spec.labels)) and not takes_part(view, service)
    if is_earlier and REBALANCE not in spec.labels and moves_unnoticed(view, service):
        return deploy_again(view, app_of(spec.labels), "Keep them spread: deploy the app again")
    return ServiceActions(view, [spec]).add_label("Keep them spread", f"{REBALANCE}=true")

"""Decides which services are rebalanced, and which nodes could take their tasks. Pure."""

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from functools import partial

from manager.orchestration.scheduler.app_nodes import AppNodes
from manager.orchestration.scheduler.move_targets import is_own_failure, only_on
from manager.orchestration.scheduler.schedule import try_placement
from manager.orchestration.scheduler.sidecars import SidecarPlacement
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, has_local_data
from manager.orchestration.scheduler.volume_nodes import details_of
from manager.orchestration.tasks.update_rules import moves_without_stop
from manager.state.app_policies.found_data import has_found_data
from manager.state.cut_off_nodes import BrokenPaths
from manager.state.member_groups import group_of
from manager.state.node_fit.filters import Filter, demand_of
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal, relevant_filters
from manager.state.sidecars import linked_services
from manager.state.view import View, creation_order, is_shutting_down
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_rebalanced, mounts_in
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.rollouts import AppRollout
from shoal.model.services.rebalancing import RebalancedServices, TaskMoves
from shoal.model.shoal_labels import REBALANCE
from shoal.model.sidecars import is_sidecar
from shoal.model.stored_causes import Why


def takes_part(view: View, service: Service) -> bool:
    """Whether the service's label, or its deploy, asks for rebalancing."""
    spec, app = service.spec, app_of(service.spec.labels)
    record = view.keyed(RebalancedServices, app) if app else None
    is_default = record is not None and spec.name in record.names
    return is_rebalanced(spec, default=is_default) and not (
        is_temporary(spec.labels) or is_sidecar(spec)
    )


def may_move(view: View, service: Service, tasks: Sequence[Task]) -> bool:
    """Whether the running tasks of a service that takes part may change their nodes."""
    if has_local_data(view, tasks[0]):  # the spec shows no VOLUME, and no plugin's scope
        return False
    if has_found_data(view, service):
        return False
    is_asked_for = REBALANCE in service.spec.labels
    return (is_asked_for or moves_unnoticed(view, service)) and not group_of(view, service.spec)


def moves_unnoticed(view: View, service: Service) -> bool:
    """Whether a move costs no request and no file, also of the service's sidecars."""
    return all(
        moves_without_stop(view, member) and not _writes_files(view, member)
        for member in (service, *linked_services(view, service.spec))
    )


def _writes_files(view: View, service: Service) -> bool:
    """Whether the tasks have a writable volume or bind. Only nodes know an image's VOLUME."""
    if any(mount.type != "tmpfs" and not mount.read_only for mount in mounts_in(service.spec)):
        return True
    for task in view.tasks_of_service(service.id):
        if task.wanted and task.node_id is not None:
            details = details_of(view, task.node_id)
            if details is None or any(t.names for t in details.tasks if t.task_id == task.id):
                return True
    return False


def is_being_released(view: View, service: Service) -> bool:
    """Whether the service is updated, or its app has a rollout, which includes canaries."""
    app = app_of(service.spec.labels)
    rollout = view.keyed(AppRollout, app) if app else None
    return service.update is not None or (rollout is not None and rollout.is_running)


def oldest_first(view: View, service: Service) -> list[Task]:
    return sorted(view.tasks_of_service(service.id), key=creation_order)


def failed_nodes(view: View, service: Service) -> set[NodeID]:
    """Return the nodes on which this version's last task has failed, or a moved one."""
    last = {
        task.node_id: task
        for task in oldest_first(view, service)
        if task.node_id is not None and task.spec_version == service.spec_version
    }
    failed = {node for node, task in last.items() if is_own_failure(task)}
    record = view.keyed(TaskMoves, service.id)
    if record is not None and record.spec_version == service.spec_version:
        failed.update(record.failed)
    return failed


def has_other_node(view: View, task: Task, now: datetime) -> bool:
    """Whether the scheduler would give a replica's successor another node."""
    others = only_on(*(node.id for node in view.nodes() if node.id != task.node_id))
    return bool(task.slot) and try_placement(view, task, others, now)[0] is not None


def nodes_with_room(view: View, tasks: Sequence[Task]) -> list[Node]:
    """Return the nodes to which the scheduler could send another of these running tasks."""
    task, load, apps = tasks[0], Load(view), AppNodes(view)
    demand = demand_of(task.service_spec, Counter(t.node_id for t in tasks if t.node_id))
    filters: Sequence[Filter] = relevant_filters(demand)
    refused = partial(refusal, demand, load=load, filters=filters)
    nodes = {
        node.id: node
        for node in view.nodes()
        if not is_shutting_down(view, node.id) and refused(node) is None
    }
    suitable = set(nodes)
    if apps.has_rules(task):
        choice = apps.choose(task, lambda n: None if n in nodes else Why.OTHER("no room"), None)
        allowed = (n for n in nodes.values() if choice.filter(demand, n, load) is None)
        suitable = set() if choice.wait else {node.id for node in allowed}
    if view.sidecars_of(task.service_spec.name):
        placement = SidecarPlacement(view, load, VolumeHosts(view), apps)
        suitable = suitable.intersection(*map(placement.suitable_nodes, tasks))
    suitable -= BrokenPaths(view).nodes_to_avoid(task)
    return [node for node in nodes.values() if node.id in suitable]

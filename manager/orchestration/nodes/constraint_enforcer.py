"""The constraint enforcer: stops tasks whose node no longer meets their needs. Pure.

Called when a node's labels, role, description or availability change. It checks placement
constraints and resource reservations, and only stops tasks; other deciders replace them.
Paused, drained and down nodes are skipped. Up-to-date tasks are checked against their service's
current constraints, outdated tasks against their own.
"""

from collections.abc import Iterable
from datetime import datetime

from manager.orchestration.slots.transitions import stop
from manager.orchestration.tasks import constraint_waivers
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View, creation_order
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.errors import InvalidArgument
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Node, NodeDescription, Task
from shoal.model.services.resources import (
    FreeResources,
    free_generic_resources,
    missing_resource,
    reservations_of,
)
from shoal.model.spec.task import Resources
from shoal.model.states import Availability, NodeState, TaskState

REASON = "assigned node no longer meets constraints"
RESOURCES_REASON = "assigned node no longer has the reserved resources"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop the tasks of one node that no longer fit on it."""
    del ids
    node = view.node(NodeID(key))
    groups = [
        Group((change,), "waiver ended")
        for change in constraint_waivers.withdraw(view, NodeID(key))
    ]
    if (
        node is None
        or node.state is not NodeState.READY
        or node.spec.availability != Availability.ACTIVE
    ):
        return Decision(groups=tuple(groups)) if groups else NOTHING
    for task, reason in misfits(view, node):
        if view.service(task.service_id) is not None:
            groups.append(Group(stop([task], reason, now), reason))
    return Decision(groups=tuple(groups)) if groups else NOTHING


def misfits(view: View, node: Node) -> Iterable[tuple[Task, str]]:
    """Yield the tasks that do not fit on their node, with the reason.

    If resources are short, older tasks stay.
    """
    left = _total_resources(node)
    tasks = [
        task
        for task in view.tasks_of_node(node.id)
        if task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED
    ]
    for task in sorted(tasks, key=creation_order):
        if not _constraints_hold(view, task, node):
            yield task, REASON
        elif kept_predecessor(view, task) is not None:
            continue  # it starts only after that task has stopped
        elif missing_resource(reservations_of(task.spec), left) is not None:
            yield task, RESOURCES_REASON
        else:
            _subtract(left, reservations_of(task.spec))


def _total_resources(node: Node) -> FreeResources:
    has = (node.description or NodeDescription()).resources
    free = free_generic_resources(has.generic_resources, {}, {})
    free.nano_cpus, free.memory_bytes = has.nano_cpus, has.memory_bytes
    return free


def _subtract(left: FreeResources, wanted: Resources) -> None:
    left.nano_cpus -= wanted.nano_cpus
    left.memory_bytes -= wanted.memory_bytes
    for resource in wanted.generic_resources:
        if resource.discrete_resource_spec is not None:
            kind = resource.discrete_resource_spec.kind
            count = resource.discrete_resource_spec.value
            if left.named.get(kind):
                del left.named[kind][:count]
            else:
                left.discrete[kind] = left.discrete.get(kind, 0) - count
        if resource.named_resource_spec is not None:
            named = resource.named_resource_spec
            left.named[named.kind].remove(named.value)


def _constraints_hold(view: View, task: Task, node: Node) -> bool:
    spec = task.service_spec
    service = view.service(task.service_id)
    if service is not None and not OutdatedTasks(view, service).includes(task):
        spec = service.spec
    try:
        return constraint_waivers.may_stay(view, task, spec, node)
    except InvalidArgument:
        return True

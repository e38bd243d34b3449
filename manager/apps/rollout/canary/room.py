"""Tells whether removing a candidate would let a waiting task start. Pure."""

from manager.state.node_fit.nodeinfo import Load
from manager.state.view import View
from shoal.model.canary.records import Canary, is_candidate
from shoal.model.objects import Node, Task
from shoal.model.services.resources import NOTHING_RESERVED, missing_resource, reservations_of
from shoal.model.stored_causes import Why, parse_cause


def is_in_the_way(view: View, canary: Canary, waiting: Task) -> bool:
    """Whether the candidate has the address or the resources that a task lacks."""
    if waiting.service_id in (canary.service_id, canary.candidate):
        return True
    tasks = [task for task in view.tasks_of_service(canary.candidate) if not task.ended]
    if parse_cause(waiting.status.err).find(Why.NO_FREE_ADDRESS):
        networks = {attachment.target for attachment in waiting.spec.networks}
        return any(own.target in networks for task in tasks for own in task.spec.networks)
    reserving = (task for task in tasks if reservations_of(task.spec) != NOTHING_RESERVED)
    nodes = (view.node(task.node_id) for task in reserving if task.node_id is not None)
    return any(node and _fits_without_candidates(view, node, waiting) for node in nodes)


def _fits_without_candidates(view: View, node: Node, waiting: Task) -> bool:
    """All candidates count, because the task may need the room of several."""
    free = Load(view).available(node, generic=True)
    for task in view.tasks_of_node(node.id):
        if is_candidate(task.service_spec.labels) and not task.ended:
            reserved = reservations_of(task.spec)
            free.nano_cpus += reserved.nano_cpus
            free.memory_bytes += reserved.memory_bytes
    return missing_resource(reservations_of(waiting.spec), free) is None

"""Finds out whether the nodes have room for more replicas of a service. Pure."""

from manager.orchestration.tasks.global_nodes import eligible_nodes
from manager.orchestration.tasks.slots import by_slot
from manager.state.view import View
from shoal.model.autoscaling.settings import MAX_REPLICAS
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import NO_ROOM, parse_cause


def room_for_replicas(view: View, service: Service, replicas: int) -> int:
    """Return the number that a service with `replicas` may grow to.

    `max_replicas_per_node` is counted here, so that no replica is added that would only wait.
    """
    if any(map(_is_unplaced, view.tasks_of_service(service.id))):
        return replicas
    placement = service.spec.task_template.placement
    if placement is None or not placement.max_replicas:
        return MAX_REPLICAS
    return placement.max_replicas * len(eligible_nodes(view, service.spec))


def replicas_without_room(view: View, service: Service) -> int:
    """Return how many slots were added and have found no node since."""
    return sum(
        any(map(_is_unplaced, slot)) and all(task.node_id is None for task in slot)
        for slot in _slots(view, service)
    )


def blocks_own_update(view: View, service: Service) -> bool:
    """Whether a start-first update lacks the resources to run a new task beside an old one."""
    return any(
        any(_is_unplaced(task) and parse_cause(task.status.err).find(*NO_ROOM) for task in slot)
        and any(task.wanted and task.status.state is TaskState.RUNNING for task in slot)
        for slot in _slots(view, service)
    )


def _slots(view: View, service: Service) -> list[list[Task]]:
    tasks = view.tasks_of_service(service.id)
    return list(by_slot(t for t in tasks if t.desired_state < TaskState.REMOVE).values())


def _is_unplaced(task: Task) -> bool:
    return task.wanted and task.status.state < TaskState.ASSIGNED and bool(task.status.err)

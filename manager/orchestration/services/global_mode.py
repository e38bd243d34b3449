"""Orchestrates global services: one task on each eligible node. Pure.

Called when the service, its tasks or a node changes. A paused node keeps its task but gets no
new one; a drained node, or one that no longer matches the constraints or the image's platforms,
loses its task. The task of a node that is down is left alone: it could run nowhere else, and
still runs when the node returns.
"""

from collections.abc import Sequence
from datetime import datetime

from manager.orchestration.services import one_shots
from manager.orchestration.slots.transitions import advance, awaits_dependents, fill, stop
from manager.orchestration.tasks import constraint_waivers
from manager.orchestration.tasks.global_nodes import (
    constraints_of,
    excluded_by_platform,
    takes_tasks_now,
)
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import OutdatedTasks, SlotKey, by_slot, is_finished
from manager.state.app_policies.unhealthy_tasks import was_stopped_while_unhealthy
from manager.state.view import View, is_stopped
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.defaults import Mode, mode_of
from shoal.model.ids import IdSource, ServiceID
from shoal.model.nodes.platforms import platform_name, platform_of
from shoal.model.objects import Node, Task
from shoal.model.services.constraints import Constraint, first_unmet
from shoal.model.states import Availability, NodeState


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Ensure that each eligible node has a task of a global service."""
    service = view.service(ServiceID(key))
    if service is None or mode_of(service.spec) is not Mode.GLOBAL:
        return NOTHING
    if is_stopped(view, service):
        return NOTHING
    if (converted := one_shots.conversion(view, service, now)) is not None:
        return converted
    make = TaskMaker(view, service, now, ids)
    tasks_by_slot = by_slot(view.tasks_of_service(service.id))
    constraints = constraints_of(service.spec)
    excluded = excluded_by_platform(view, service.spec)
    groups: list[Group] = []
    for node in view.nodes():
        tasks = tasks_by_slot.pop((0, str(node.id)), [])
        if node.id in excluded and node.state is not NodeState.DOWN:
            reason = f"image is not made for {platform_name(platform_of(node))}"
            groups.extend(stop_wanted(make, tasks, reason))
        else:
            groups.extend(_for_node(make, node, tasks, constraints))
    for tasks in tasks_by_slot.values():  # the remaining slots belong to removed nodes
        groups.extend(stop_wanted(make, tasks, "its node was removed"))
    return Decision(groups=tuple(groups), wake_at=make.wake_at)


def _for_node(
    make: TaskMaker,
    node: Node,
    tasks: Sequence[Task],
    constraints: tuple[Constraint, ...] | None,
) -> list[Group]:
    if node.state is NodeState.DOWN:
        return []
    if constraints is None or (
        first_unmet(constraints, node) is not None and not _are_waived(make, node, tasks)
    ):
        return stop_wanted(make, tasks, "node does not match the constraints")
    if node.spec.availability == Availability.DRAIN:
        due = [task for task in tasks if task.wanted and not awaits_dependents(make, task)]
        return stop_wanted(make, due, "node is drained")
    slot_key: SlotKey = (0, str(node.id))
    if any(task.wanted for task in tasks):
        return advance(make, tasks)
    is_over = is_finished(make.view, tasks) and not was_stopped_while_unhealthy(tasks[-1])
    if takes_tasks_now(make.view, node) and not is_over:
        return fill(make, slot_key, tasks, "wanted on each node")
    return []


def _are_waived(make: TaskMaker, node: Node, tasks: Sequence[Task]) -> bool:
    """Whether the tasks may stay despite unmet constraints.

    An outdated task may not stay, because the updater skips nodes that do not match.
    """
    wanted = [task for task in tasks if task.wanted]
    outdated = OutdatedTasks(make.view, make.service)
    return bool(wanted) and all(
        constraint_waivers.may_stay(make.view, task, make.service.spec, node)
        and not outdated.includes(task)
        for task in wanted
    )


def stop_wanted(make: TaskMaker, tasks: Sequence[Task], reason: str) -> list[Group]:
    """Stop all of these tasks whose desired state is still to run."""
    changes = stop(tasks, reason, make.now)
    return [Group(changes, reason=reason)] if changes else []

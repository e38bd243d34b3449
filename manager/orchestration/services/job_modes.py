"""Job services: tasks that run to completion, once per iteration. Pure.

A replicated job fills slots 1 to `TotalCompletions`, at most `MaxConcurrent` at a time. A
global job runs once on each node that fits, also on nodes that join later. An app's cron job
gets further slots only with its next run. Unfinished tasks of an earlier iteration are removed.
Called when the service, its tasks or a node changes.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime

from manager.orchestration.services.global_mode import stop_wanted
from manager.orchestration.slots.transitions import advance, fill, remove, stop
from manager.orchestration.tasks.global_nodes import (
    constraints_of,
    excluded_by_platform,
    takes_tasks_now,
)
from manager.orchestration.tasks.new_tasks import TaskMaker, iteration_of
from manager.orchestration.tasks.slots import SlotKey, by_slot, is_finished
from manager.state.serving import is_deployed_app
from manager.state.start_failures import is_blamed_on_node
from manager.state.view import View, creation_order, is_stopped
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.defaults import Mode, is_periodic, job_schedule, job_size, mode_of
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.objects import Node, Task
from shoal.model.services.constraints import first_unmet
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState, TaskState

TasksBySlot = dict[SlotKey, list[Task]]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Create, replace and stop the tasks of one job's current iteration."""
    service = view.service(ServiceID(key))
    if service is None or is_stopped(view, service):
        return NOTHING
    mode = mode_of(service.spec)
    if mode not in (Mode.REPLICATED_JOB, Mode.GLOBAL_JOB):
        return NOTHING
    status = service.job_status
    if job_schedule(service.spec) and status is not None and status.last_execution is None:
        return NOTHING  # `cron_jobs` starts the first run
    make = TaskMaker(view, service, now, ids)
    iteration = iteration_of(service)
    tasks = view.tasks_of_service(service.id)
    groups = [
        Group(remove([task], "an earlier iteration", now), reason="a new iteration began")
        for task in tasks
        if task.job_iteration != iteration and not _completed(task) and task.wanted
    ]
    tasks_by_slot = by_slot(task for task in tasks if task.job_iteration == iteration)
    if mode is Mode.REPLICATED_JOB:
        groups.extend(_replicated(make, tasks_by_slot))
    else:
        groups.extend(_global(make, tasks_by_slot))
    return Decision(groups=tuple(groups), wake_at=make.wake_at)


def _replicated(make: TaskMaker, tasks_by_slot: TasksBySlot) -> Iterable[Group]:
    size = job_size(make.service.spec)
    completions = job_size(_spec_of_run(make, tasks_by_slot)).completions
    active = 0
    free: list[SlotKey] = []
    for number in range(1, size.completions + 1):
        slot_key = (number, "")
        tasks = tasks_by_slot.get(slot_key, [])
        is_retried = any(task.wanted and is_blamed_on_node(make.view, task) for task in tasks)
        if any(_completed(task) for task in tasks) or (
            is_finished(make.view, tasks) and not is_retried
        ):
            yield from _stop_rest(make, tasks)
        elif any(task.wanted for task in tasks):
            active += 1
            yield from advance(make, tasks)
        elif number <= completions:
            free.append(slot_key)
    for slot_key in free[: max(size.concurrent - active, 0)]:
        yield from fill(make, slot_key, tasks_by_slot.get(slot_key, ()), "wanted by the job")
    for slot_key, tasks in tasks_by_slot.items():
        surplus = tasks if slot_key[0] > size.completions else ()
        if surplus and _keeps_to_schedule(make) and is_finished(make.view, tasks):
            continue  # without its tasks, the slot would run again if the job grew back
        if changes := remove(surplus, "its slot is not wanted any more", make.now):
            yield Group(changes, reason="the job was made smaller")


def _global(make: TaskMaker, tasks_by_slot: TasksBySlot) -> Iterable[Group]:
    constraints = constraints_of(make.service.spec)
    excluded = excluded_by_platform(make.view, make.service.spec)
    earlier_constraints = constraints_of(_spec_of_run(make, tasks_by_slot)) or ()
    for node in make.view.nodes():
        slot_key: SlotKey = (0, str(node.id))
        tasks = tasks_by_slot.get(slot_key, [])
        if any(_completed(task) for task in tasks) or is_finished(make.view, tasks):
            yield from _stop_rest(make, tasks)
        elif node.state is NodeState.DOWN:
            continue
        elif node.id in excluded:  # a task of an earlier image may finish
            waiting = [task for task in tasks if task.status.state < TaskState.ASSIGNED]
            yield from stop_wanted(make, waiting, "image is not made for the node")
        elif any(task.wanted for task in tasks):
            yield from advance(make, tasks)
        elif (
            takes_tasks_now(make.view, node)
            and constraints is not None
            and first_unmet((*constraints, *earlier_constraints), node) is None
            and not _has_joined_since_run(make, node)
        ):
            yield from fill(make, slot_key, tasks, "wanted by the job")
    for slot_key, tasks in tasks_by_slot.items():
        removed = make.view.node(NodeID(slot_key[1])) is None
        if removed and not any(_completed(task) for task in tasks):
            yield from advance(make, tasks)


def _keeps_to_schedule(make: TaskMaker) -> bool:
    """Whether the job's run stays as large as it began: that holds for an app's cron job."""
    spec = make.service.spec
    return is_periodic(spec) and is_deployed_app(make.view, app_of(spec.labels))


def _spec_of_run(make: TaskMaker, tasks_by_slot: TasksBySlot) -> ServiceSpec:
    """Return the spec that limits the run's slots, so that a deploy starts no cron job."""
    if not tasks_by_slot or not _keeps_to_schedule(make):
        return make.service.spec
    return min((tasks[0] for tasks in tasks_by_slot.values()), key=creation_order).service_spec


def _has_joined_since_run(make: TaskMaker, node: Node) -> bool:
    began = make.service.job_status.last_execution if make.service.job_status else None
    return began is not None and node.created_at > began and _keeps_to_schedule(make)


def _stop_rest(make: TaskMaker, tasks: Sequence[Task]) -> Iterable[Group]:
    """Stop the remaining tasks of a finished slot, except the completed one."""
    if changes := stop((t for t in tasks if not _completed(t)), "its slot is done", make.now):
        yield Group(changes, reason="the slot is done")


def _completed(task: Task) -> bool:
    return task.status.state is TaskState.COMPLETE

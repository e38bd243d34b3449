"""Decides when a sidecar is replaced to follow its owner's new task. Pure."""

from manager.state.sidecars import (
    finds_no_node,
    is_healthy,
    is_living,
    joined_tasks,
    network_sidecars,
    newer_owners,
    why_owner_is_gone,
)
from manager.state.view import View
from shoal.model.defaults import is_job, update_rule
from shoal.model.ids import ServiceID
from shoal.model.objects import Task
from shoal.model.sidecars import awaits_health_of, is_sidecar, network_owner
from shoal.model.states import TaskState, UpdateOrder


def why_it_follows_owner(view: View, task: Task) -> str | None:
    """Return why a sidecar task must be replaced to follow its owner, or None.

    A start-first sidecar is replaced immediately. Other sidecars keep running until the owner's
    new task can be joined, and jobs until the owner's task stops.
    """
    if not is_sidecar(task.service_spec):
        return None
    if (gone := why_owner_is_gone(view, task)) or is_job(task.service_spec):
        return gone
    for owner in newer_owners(view, task):
        name = owner.service_spec.name
        has_started = owner.status.state >= TaskState.STARTING
        joinable = (
            is_healthy(owner) if awaits_health_of(task.service_spec, name) else has_started
        )
        if joinable or _starts_first(view, task):
            return f"it shares a namespace with a task of {name} that is being replaced"
    return None


def would_share_ports(view: View, service: ServiceID, slot: int, node: str) -> bool:
    """Whether a slot's new task would share the network namespace of its running one."""
    for task in view.tasks_of_service(service):
        is_in_slot = task.slot == slot and node in ("", task.node_id)
        runs = task.wanted and task.status.state is TaskState.RUNNING
        owner = network_owner(task.service_spec) if is_in_slot and runs else ""
        if owner and all(new.service_spec.name != owner for new in newer_owners(view, task)):
            return True
    return False


def is_kept_for_sidecars(view: View, owner: Task) -> bool:
    """Whether a replaced owner keeps running until its sidecars' successors run.

    The owner does not wait for a replacement sidecar that failed or cannot be scheduled.
    """
    name = owner.service_spec.name
    for service in network_sidecars(view, name):
        tasks = view.tasks_of_service(service.id)
        for task in tasks:
            if not (is_living(task) and task.status.state is TaskState.RUNNING):
                continue
            if joined_tasks(view, task).get(name) != owner or not _starts_first(view, task):
                continue
            if why_owner_is_gone(view, task) or not any(newer_owners(view, task)):
                continue
            successors = (other for other in tasks if other.replaces == task.id)
            if not any(map(_has_outcome, successors)) or is_kept_for_sidecars(view, task):
                return True
    return False


def is_kept_for_owner(view: View, task: Task) -> bool:
    """Whether a replaced sidecar keeps running until its owner's successor is ready.

    Until then requests go to the old owner's IP address, where this task may be the listener.
    """
    name = network_owner(task.service_spec)
    if not name or why_owner_is_gone(view, task) or not _starts_first(view, task):
        return False
    return any(
        owner.service_spec.name == name and owner.status.state < TaskState.RUNNING
        for owner in newer_owners(view, task)
    )


def _has_outcome(successor: Task) -> bool:
    if successor.wanted:
        return successor.status.state is TaskState.RUNNING or finds_no_node(successor)
    return successor.status.state in (TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE)


def _starts_first(view: View, task: Task) -> bool:
    """Whether the task is replaced start-first. Global tasks always stop first."""
    service = view.service(task.service_id)
    if service is None or not task.slot:
        return False
    return update_rule(service.spec).order is UpdateOrder.START_FIRST

"""Suggests a step if a new task may have failed because another one ran beside it. Pure.

Compose never runs two containers of a replica at once, so a program that takes a lock in its
database works there, and fails every start-first update. Services on the host's network are
placed on one node, although their programs may open the same port.
"""

from manager.orchestration.scheduler.app_nodes import live_tasks
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.view import View
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import host_ports, is_global, is_on_host_network, update_rule
from shoal.model.formats.wording import first_names
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.rollouts import Trouble
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, UpdateOrder
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.local_volumes import local_volumes

_NAMED = 5
_NO_PROGRAM = ("126", "127")
"""The exit codes of a command that is missing or not executable."""


def with_overlap_hint(outcome: str, spec: ServiceSpec) -> str:
    """Add a line to a failure's outcome."""
    return (
        f"{outcome}\nIf two tasks of {short_name(spec)} cannot run at once, as with a lock, set"
        " deploy: {update_config: {order: stop-first}}"
    )


def failed_beside_old_task(view: View, trouble: Trouble) -> bool:
    """Whether a new task's program exited or was not ready while the old task still ran."""
    new = view.task(TaskID(trouble.task_id))
    old = view.task(new.replaces) if new is not None and new.replaces else None
    if new is None or old is None or old.spec_version == new.spec_version:
        return False
    if update_rule(new.service_spec).order is not UpdateOrder.START_FIRST:
        return False
    has_outlived = old.ended and new.ended and old.status.timestamp >= new.status.timestamp
    still_ran = old.status.state is TaskState.RUNNING or has_outlived
    return still_ran and _may_be_locked_out(new, trouble)


def with_port_hint(view: View, outcome: str, trouble: Trouble) -> str:
    """Add a line if a task on the host's network has failed beside others with ports there."""
    task = view.task(TaskID(trouble.task_id))
    node = view.node(task.node_id) if task is not None and task.node_id else None
    if task is None or node is None or not _may_be_locked_out(task, trouble):
        return outcome
    spec = task.service_spec
    if not is_on_host_network(spec.task_template) or is_global(spec):
        return outcome
    others = sorted(
        short_name(other.spec)
        for other in view.services_of_app(app_of(spec.labels))
        if other.id != task.service_id and not is_global(other.spec)
        if is_on_host_network(other.spec.task_template) or host_ports(other.spec)
        if any(task.node_id == node.id for task in live_tasks(view, [other.spec.name]))
    )
    if not others:
        return outcome
    name = short_name(spec)
    move = ". The deploy then prints how to move its volumes" if local_volumes(spec) else ""
    return (
        f"{outcome}\n{name} shares the ports of {node.name} with {first_names(others, _NAMED)}."
        " If it needs the same port as one of them, change that port, or separate the two under"
        f" deploy.placement.constraints: give the other one node.hostname=={node.hostname}, and"
        f" {name} node.hostname!={node.hostname}{move}"
    )


def _may_be_locked_out(task: Task, trouble: Trouble) -> bool:
    """Whether the task's program has run, and its failure has no better explanation."""
    status, cause = task.status, parse_cause(task.status.err)
    if not ended_by_itself(task):
        has_started = status.state >= TaskState.STARTING
        has_container = status.container is not None and bool(status.container.container_id)
        listens_elsewhere = parse_cause(trouble.message).find(Why.OTHER_PORT, Why.OTHER_ADDRESS)
        return has_started and has_container and listens_elsewhere is None
    if cause.kind is Why.EXITED:
        return cause.subject not in _NO_PROGRAM and not cause.detail
    return cause.kind is Why.STOPPED_UNHEALTHY or status.state is TaskState.COMPLETE

"""Decides when a new run of an app's job must wait for an earlier one. Pure.

Two migrations at once can damage a database. A run is over once its node has reported that, or
its host has stopped answering, or the node was removed. Until then it may still be working,
even on a node that is down: containers outlive Shoal's daemons.
"""

from manager.state.app_policies.restart_policy import may_restart
from manager.state.app_policies.roles import Kind, has_sign_of_probable_job, role
from manager.state.app_policies.unattended_tasks import app_has_replicated_volume, is_unattended
from manager.state.serving import is_deployed_app, is_down
from manager.state.view import View
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.defaults import (
    Mode,
    has_default_update_config,
    has_health_check,
    is_job,
    mode_of,
    replicas_of,
)
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, TaskState


def is_run(view: View, task: Task) -> bool:
    """Whether the task has started work that must not happen twice at once, and not ended."""
    if task.ended or task.status.state < TaskState.STARTING:
        return False
    spec = task.service_spec
    return _is_of_app(view, spec) and (is_job(spec) or _may_be_job(view, task))


def is_unattended_run(view: View, task: Task) -> bool:
    """Whether the task is a run on a down node whose host answers. It gets no successor."""
    node = _node_of(view, task)
    return node is not None and is_unattended(node) and is_run(view, task)


def awaited_run(view: View, task: Task) -> Task | None:
    """Return the earlier run that must be over before a job's new task may start."""
    if not is_job(task.service_spec) or not _is_of_app(view, task.service_spec):
        return None
    earlier = (
        other
        for other in view.tasks_of_service(task.service_id)
        if other.id != task.id
        and _does_same_work(other, task)
        and _may_go_on(view, other, task)
    )
    return min(
        earlier, key=lambda run: (not is_unattended_run(view, run), run.id), default=None
    )


def blocking_run(view: View, task: Task) -> Task | None:
    """Return the run on an unattended node that a wanted task is, or is waiting for."""
    run = awaited_run(view, task) if task.desired_state is TaskState.READY else task
    is_blocked = task.wanted and not task.ended and run and is_unattended_run(view, run)
    return run if is_blocked else None


def updates_like_job(view: View, service: Service) -> bool:
    """Whether a probable job's tasks never overlap, unless its user has chosen an order."""
    return has_default_update_config(service.spec) and _runs_alone(view, service)


def has_done_its_work(view: View, task: Task) -> bool:
    """Whether a probable job has exited with 0 for good. That does not fail its update."""
    service = view.service(task.service_id)
    if service is None or task.status.state is not TaskState.COMPLETE:
        return False
    return updates_like_job(view, service) and not may_restart(view, task, ())


def _does_same_work(other: Task, task: Task) -> bool:
    """The slots of one run work side by side, and a global job has its own run on each node."""
    if not task.slot:
        return other.node_id == task.node_id
    return other.slot == task.slot or other.job_iteration != task.job_iteration


def _may_go_on(view: View, task: Task, successor: Task) -> bool:
    """Whether a task that is stopped, superseded or lost may be running."""
    node = _node_of(view, task)
    if node is None or task.ended:
        return False
    if is_down(node):
        return is_unattended_run(view, task)
    is_given_up = (
        not task.wanted
        or task.id == successor.replaces
        or task.job_iteration != successor.job_iteration
    )
    # Its agent may have started it without having reported that yet, even while it reconnects.
    return is_given_up and task.status.state >= TaskState.ASSIGNED


def _may_be_job(view: View, task: Task) -> bool:
    """Whether this is the only task of a service that is probably a job, such as a seed.

    The guess may be wrong, so any command that replaces or moves the task ends it. So does a
    replicated volume, whose clients must follow it to another node.
    """
    service, node = view.service(task.service_id), _node_of(view, task)
    if service is None or node is None or node.spec.availability == Availability.DRAIN:
        return False
    spec = service.spec
    return (
        task.wanted
        and task.spec == spec.task_template
        and not (has_health_check(spec) and task.status.state is TaskState.RUNNING)
        and _runs_alone(view, service)
        and not app_has_replicated_volume(view, node, app_of(spec.labels))
    )


def _runs_alone(view: View, service: Service) -> bool:
    """Whether the service is a probable job with one replica."""
    is_single = mode_of(service.spec) is Mode.REPLICATED and replicas_of(service.spec) == 1
    is_candidate = is_single and has_sign_of_probable_job(service.spec)
    return is_candidate and role(view, service).kind is Kind.PROBABLE_JOB


def _is_of_app(view: View, spec: ServiceSpec) -> bool:
    return not is_temporary(spec.labels) and is_deployed_app(view, app_of(spec.labels))


def _node_of(view: View, task: Task) -> Node | None:
    return view.node(task.node_id) if task.node_id is not None else None

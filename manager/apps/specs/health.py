"""Tells from a service's tasks whether its spec works. Pure."""

from datetime import datetime
from enum import Enum, auto

from manager.apps.specs.service_watch import CRASHES
from manager.orchestration.orchestrator.readiness import (
    IN_PROGRESS,
    NO_NODE,
    PAUSED,
    Readiness,
    readiness_of,
    update_state,
)
from manager.orchestration.orchestrator.slots import creation_order, ended_by_itself
from manager.orchestration.orchestrator.update_rules import ROLLBACK_STATES
from manager.replicas import is_asleep
from manager.serving import is_unhealthy
from manager.view import View
from shoal.model.defaults import job_schedule, update_rule
from shoal.model.ids import TaskID
from shoal.model.objects import Service
from shoal.model.rollouts import StepState
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction, UpdateState


class Health(Enum):
    """`READY` tasks have not run for the monitor period yet. An `IDLE` service needs none."""

    PROVEN = auto()
    READY = auto()
    IDLE = auto()
    COMING = auto()
    FAILED = auto()


def health_of(view: View, service: Service, now: datetime | None) -> Health:
    """Judge the present spec. Without `now`, only a completed update or job proves it."""
    tasks = readiness_of(view, service)
    if update_state(service) in PAUSED:
        return Health.FAILED if service.update and service.update.failed else Health.COMING
    if job_schedule(service.spec) or not (tasks.desired or tasks.lacks_nodes):
        has_served = is_asleep(view, service) and not tasks.crashed
        return Health.PROVEN if has_served else Health.IDLE
    if _is_proven(service, tasks, now):
        return Health.PROVEN
    if tasks.given_up or (len(tasks.crashed) >= CRASHES and not tasks.is_ready):
        return Health.FAILED
    return Health.READY if tasks.is_ready and not (now and tasks.crashed) else Health.COMING


def _is_proven(service: Service, tasks: Readiness, now: datetime | None) -> bool:
    rule, state = update_rule(service.spec), update_state(service)
    if state is UpdateState.COMPLETED and rule.failure_action is not FailureAction.CONTINUE:
        return True
    lasted = [
        now is not None and now >= max(task.status.timestamp, task.created_at) + rule.monitor
        for task in tasks.running
    ]
    return (tasks.is_ready and all(lasted)) or (state not in IN_PROGRESS and any(lasted))


def last_crashed_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the spec of the service's newest task that has ended by itself or is unhealthy.

    After an automatic rollback that is the spec which failed, even if the restored one crashes.
    """
    ended = [
        task
        for task in view.tasks_of_service(service.id)
        if ended_by_itself(task) or is_unhealthy(task)
    ]
    if was_rolled_back(service):
        ended = [t for t in ended if t.spec_version != service.spec_version] or ended
    task = max(ended, key=creation_order, default=None)
    return task.service_spec if task is not None else None


def found_no_node(view: View, step: StepState) -> bool:
    """Whether a rollout has given a service up because no node could take its task."""
    if (failure := step.failure) is not None:
        return not failure.node if failure.task_id else failure.message == NO_NODE
    task = view.task(TaskID(step.blamed_task))
    return task is not None and task.node_id is None


def was_rolled_back(service: Service) -> bool:
    """Whether the updater has restored the service's spec, rather than a user or a deploy."""
    return update_state(service) in ROLLBACK_STATES and service.previous_spec is None

"""Reads what autoscaling needs from a service's tasks and traffic. Pure."""

from collections.abc import Sequence
from statistics import fmean

from manager.automation.autoscaling.policy import Sample
from manager.orchestration.tasks.slots import by_slot
from manager.state.serving import gets_requests
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import ScaleSettings, cpu_allowance
from shoal.model.canary.records import Canary
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout, Phase
from shoal.model.states import UpdateState
from shoal.model.stored_causes import HEALTH_FAILURES, parse_cause
from shoal.model.traffic import TaskLoad, Traffic

WARM_UP_SECONDS = 30.0
"""A task's CPU use in this time may be the work of its start."""


def sample_of(
    view: View, service: Service, settings: ScaleSettings, traffic: Traffic, now: float
) -> Sample:
    """Return the service's total load."""
    cpu = total_cpu(view, service, traffic) if settings.cpu else 0.0
    return Sample(
        at=now,
        requests=traffic.requests_per_second,
        cpu=cpu or 0.0,
        is_complete=cpu is not None and not traffic.silent and not is_in_release(view, service),
    )


def total_cpu(view: View, service: Service, traffic: Traffic) -> float | None:
    """Return the replicas' CPU use in percent of one allowance; None while all warm up.

    A task that warms up counts at most as much as the others on average. A slot counts once,
    although it has two tasks during a start-first update.
    """
    slots = [
        [
            (100 * load.cores / cpu_allowance(task.service_spec), _is_warm(load, tasks))
            for task in tasks
            if gets_requests(view, task) and (load := traffic.tasks.get(task.id)) is not None
        ]
        for tasks in by_slot(view.tasks_of_service(service.id)).values()
    ]
    warm = [percent for slot in slots for percent, is_warm in slot if is_warm]
    if not warm:
        return None
    usual = fmean(warm)
    return sum(
        max(
            (percent if is_warm else min(percent, usual) for percent, is_warm in slot),
            default=0,
        )
        for slot in slots
    )


def _is_warm(load: TaskLoad, slot: Sequence[Task]) -> bool:
    """Whether a task's CPU use is load. Overload may kill each task by its health check."""
    was_unhealthy = len(slot) > 1 and parse_cause(slot[-2].status.err).kind in HEALTH_FAILURES
    return load.age >= WARM_UP_SECONDS or was_unhealthy


def is_in_release(view: View, service: Service) -> bool:
    """Whether the service has a canary, is being updated, or waits for its turn in a deploy."""
    status, canary = service.update_status, view.keyed(Canary, service.id)
    if status and status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED):
        return True
    if canary is not None and not canary.has_ended:
        return True
    rollout = view.keyed(AppRollout, app_of(service.spec.labels))
    if rollout is None or not rollout.is_running or rollout.is_held:
        return False
    step = rollout.services.get(service.spec.name)
    return step is not None and step.now.phase not in (Phase.SUCCEEDED, Phase.FAILED)

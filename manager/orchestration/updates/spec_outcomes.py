"""Tells from a service's tasks whether its present spec works. Pure."""

from datetime import datetime

from manager.orchestration.tasks.readiness import (
    CRASHES,
    IN_PROGRESS,
    PAUSED,
    Readiness,
    readiness_of,
    update_state,
)
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.app_policies.early_exits import counted_exits
from manager.state.replicas import is_asleep
from manager.state.view import View, is_stopped
from shoal.model.apps.spec_journal import Outcome
from shoal.model.defaults import job_schedule, update_rule
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction, UpdateState


def shown_outcome(
    view: View, service: Service, working: ServiceSpec | None, now: datetime
) -> tuple[Outcome, datetime | None]:
    """Return the outcome so far, and when it changes without an event.

    `working` is the last spec that worked.
    """
    tasks = readiness_of(view, service)
    if update_state(service) in PAUSED:
        has_failed = service.update is not None and service.update.failed
        return Outcome.FAILED if has_failed else Outcome.TRYING, None
    is_scheduled = bool(job_schedule(service.spec))
    if is_scheduled and tasks.completed:
        return Outcome.WORKED, None
    if not is_scheduled and not (tasks.desired or tasks.lacks_nodes):
        has_served = is_asleep(view, service) and not tasks.crashed
        return Outcome.WORKED if has_served else _without_tasks(view, service, working), None
    proven_at = None if is_scheduled else _proven_at(service, tasks, now)
    if proven_at is not None and proven_at <= now:
        return Outcome.WORKED, None
    if _keeps_failing(view, service, tasks):
        return Outcome.FAILED, proven_at
    if is_scheduled:
        return _without_tasks(view, service, working), None
    is_first = working is None and tasks.is_ready and not tasks.crashed
    return Outcome.READY if is_first else Outcome.TRYING, proven_at


def _keeps_failing(view: View, service: Service, tasks: Readiness) -> bool:
    if tasks.given_up:
        return True
    return not tasks.is_ready and len(counted_exits(view, service, tasks.crashed)) >= CRASHES


def _without_tasks(view: View, service: Service, working: ServiceSpec | None) -> Outcome:
    if working is not None and has_same_tasks(working, service.spec):
        return Outcome.WORKED
    return Outcome.TRYING if is_stopped(view, service) else Outcome.IDLE


def _proven_at(service: Service, tasks: Readiness, now: datetime) -> datetime | None:
    """Return when enough tasks have run for the monitor period, if they keep running."""
    rule, state = update_rule(service.spec), update_state(service)
    if state is UpdateState.COMPLETED and rule.failure_action is not FailureAction.CONTINUE:
        return now
    ends = [task.reported_at + rule.monitor for task in tasks.running]
    if ends and state not in IN_PROGRESS:
        return min(ends)
    return max(ends, default=now) if tasks.is_ready else None

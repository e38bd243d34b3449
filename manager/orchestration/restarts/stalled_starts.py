"""Takes an app's new task from a node that neither starts nor fails it. Pure.

Keyed by service. It only marks the task (`Task.moves`), which the service's mode then replaces.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.tasks.clock_skew import last_change_of
from manager.orchestration.updates.app_rollbacks import is_restoring
from manager.state.start_failures import has_spare_try
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import DEFAULT_UPDATE_DEADLINE, is_job
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.local_volumes import local_volumes

RETRY_TIME = timedelta(seconds=20)
"""How long an agent may repeat a step. Three nodes get a turn before a deploy gives up."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark the stalled tasks of a service that is being deployed or rolled back."""
    del ids
    service = view.service(ServiceID(key))
    if service is None or not _is_rolling_out(view, service) or local_volumes(service.spec):
        return NOTHING
    groups: list[Group] = []
    wakes: list[datetime] = []
    for task in view.tasks_of_service(service.id):
        if (patience := _patience(view, service, task)) is None:
            continue
        since = last_change_of(task, now)
        if (due := since + patience + view.stalled_since(since)) > now:
            wakes.append(due)
            continue
        why = Why.STALLED(detail=task.status.err or "no progress").text
        change = Update(replace(task, moves=why, updated_at=now))
        groups.append(Group((change,), why, unchanged_statuses=(task.id,)))
    return Decision(groups=tuple(groups), wake_at=min(wakes, default=None))


def _is_rolling_out(view: View, service: Service) -> bool:
    rollout = view.keyed(AppRollout, app_of(service.spec.labels))
    return (rollout is not None and rollout.is_running) or is_restoring(view, service)


def _patience(view: View, service: Service, task: Task) -> timedelta | None:
    """Return how long the task's status may stay as it is; None for no limit."""
    status = task.status
    # A job that is starting may have begun its work.
    last = TaskState.PREPARING if is_job(service.spec) else TaskState.STARTING
    if not task.wanted or not task.slot or task.moves or status.state > last:
        return None
    is_retrying = parse_cause(status.message).kind is Why.WILL_RETRY
    if is_retrying and has_spare_try(view, task):
        return RETRY_TIME
    if (is_retrying or status.state is TaskState.PREPARING) and is_restoring(view, service):
        return DEFAULT_UPDATE_DEADLINE
    return None

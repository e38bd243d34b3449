"""Keeps an app's automatic rollback going after a failure. Pure.

The rollback pauses as in Swarm, so that it stops no more tasks. The slots that it has begun are
retried with backoff, and `decide` resumes it once they all run.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.orchestrator.clock_skew import last_change_of
from manager.orchestration.orchestrator.slots import OutdatedTasks, by_slot, is_finished
from manager.orchestration.orchestrator.update_rules import rule_of
from manager.serving import is_deployed_app, is_on_down_node
from manager.view import View, is_stopped
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState, UpdateState

RESUMES = "; it continues when the task's replacement runs"
"""Ends the message of a pause that `decide` lifts. Any other pause waits for a user."""
LONGEST_BACKOFF = timedelta(seconds=30)


def is_restoring(view: View, service: Service) -> bool:
    """Whether the service is in an app's automatic rollback, running or paused by a failure."""
    status = service.update_status
    if status is None or status.state is not UpdateState.ROLLBACK_STARTED:
        return _awaits_resume(service)
    return is_deployed_app(view, app_of(service.spec.labels))


def backoff(service: Service, now: datetime) -> timedelta:
    """Return the least delay before the next try: a quarter of a paused rollback's age."""
    if service.update_status is None or not _awaits_resume(service):
        return timedelta()
    return min((now - service.update_status.started_at) / 4, LONGEST_BACKOFF)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Resume a service's rollback if all its restored tasks have run for the monitor period."""
    del ids
    service = view.service(ServiceID(key))
    if service is None or service.update_status is None or not _awaits_resume(service):
        return NOTHING
    tasks = _restored_tasks(view, service)
    if is_stopped(view, service) or any(t.status.state is not TaskState.RUNNING for t in tasks):
        return NOTHING
    monitor = rule_of(service).monitor
    due = max((last_change_of(task, now) + monitor for task in tasks), default=now)
    if due > now:
        return Decision(wake_at=due)
    status = replace(
        service.update_status, state=UpdateState.ROLLBACK_STARTED, message="rollback resumed"
    )
    progress = service.update and replace(service.update, slots=(), failed=())
    resumed = replace(service, update=progress, update_status=status, updated_at=now)
    return Decision(groups=(Group((Update(resumed),), reason=status.message),))


def _awaits_resume(service: Service) -> bool:
    return service.update_status is not None and service.update_status.message.endswith(RESUMES)


def _restored_tasks(view: View, service: Service) -> list[Task]:
    """Return the up-to-date tasks that should run, and failed ones that nothing replaces."""
    outdated, found = OutdatedTasks(view, service), list[Task]()
    current = (t for t in view.tasks_of_service(service.id) if not outdated.includes(t))
    for tasks in by_slot(current).values():
        wanted = [task for task in tasks if task.wanted]
        if not wanted and is_finished(tasks) and tasks[-1].status.err:
            wanted = [task for task in tasks[-1:] if task.spec_version == service.spec_version]
        found += (task for task in wanted if not is_on_down_node(view, task))
    return found

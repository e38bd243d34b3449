"""Stores that a task of a service has run for so long that the service is a server. Pure.

After an outage of the managers or a node, a task that has long ended is stored as running until
its node reports. So the leader notes a long run early, and believes it only if it goes on.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.tasks.slots import unreachable
from manager.state.app_policies.roles import SERVER_UPTIME
from manager.state.view import View
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.ids import IdSource, ServiceID
from shoal.model.states import TaskState

REPORT_TIME = timedelta(minutes=1)
"""Within this time, a node has reported the end of a task, or counts as down."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Follow the longest-running task of one service."""
    del ids
    record = view.keyed(ServiceUptime, key)
    if record is None or record.is_server:
        return NOTHING
    starts = [
        task.reported_at
        for task in view.tasks_of_service(ServiceID(key))
        if task.status.state is TaskState.RUNNING and task.job_iteration is None
        if not unreachable(view, task)
    ]
    due = min(starts) + SERVER_UPTIME - REPORT_TIME if starts else None
    if due is None or now < due:
        return _storing(record, replace(record, noted_at=None), due)
    noted_at = record.noted_at or now
    if now < (due := max(due, noted_at) + REPORT_TIME):
        return _storing(record, replace(record, noted_at=noted_at), due)
    return _storing(record, replace(record, noted_at=None, is_server=True), None)


def _storing(old: ServiceUptime, new: ServiceUptime, wake_at: datetime | None) -> Decision:
    groups = (Group((Update(new),), "the uptime of its tasks"),) if new != old else ()
    return Decision(groups=groups, wake_at=wake_at)

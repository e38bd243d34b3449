"""Keeps the old tasks of a rollback that replaces all tasks at once in reserve. Pure.

Such a task gets no requests while its successor runs, and gets them again if that one fails. So
a release that exits soon after its start cannot take the whole service down.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.start_first_pairs import has_standby
from manager.state.slot_marks import stands_by
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import DEFAULT_MONITOR
from shoal.model.ids import IdSource, ServiceID
from shoal.model.stored_causes import Why

STANDBY = DEFAULT_MONITOR - timedelta(seconds=1)
"""Leaves the old tasks a second to stop before the update completes."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Begin and end the standby of one service's old tasks."""
    service = view.service(ServiceID(key))
    if service is None:
        return NOTHING
    make, tasks = TaskMaker(view, service, now, ids), view.tasks_of_service(service.id)
    successors = {task.replaces: task for task in tasks if has_standby(make, task)}
    changes, wakes = list[Update](), list[datetime]()
    for task in tasks:
        if not task.wanted:
            continue
        if (successor := successors.get(task.id)) is None:
            if stands_by(task):
                changes.append(Update(replace(task, reason="serves again", updated_at=now)))
        elif not stands_by(task) or is_in_future(task.updated_at, now):
            changes.append(Update(replace(task, reason=Why.STANDS_BY().text, updated_at=now)))
            wakes.append(now + STANDBY)
        elif now < task.updated_at + STANDBY:
            wakes.append(task.updated_at + STANDBY)
        else:
            changes.append(make.stop(task, f"replaced by task {successor.id}"))
    groups = tuple(Group((change,), reason="standby") for change in changes)
    return Decision(groups=groups, wake_at=min(wakes, default=None))

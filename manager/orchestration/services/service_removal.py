"""Service removal: marks all tasks of a deleted service to be stopped and deleted. Pure.

Called when a service is deleted. The reaper deletes the tasks once they have stopped.
"""

from datetime import datetime

import msgspec

from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.ids import IdSource, ServiceID
from shoal.model.states import TaskState

REASON = "its service was removed"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark every task of a service that no longer exists for removal."""
    del ids
    service = ServiceID(key)
    if view.service(service) is not None:
        return NOTHING
    groups = tuple(
        Group(
            (
                Update(
                    msgspec.structs.replace(
                        task, desired_state=TaskState.REMOVE, updated_at=now, reason=REASON
                    )
                ),
            ),
            reason=REASON,
        )
        for task in view.tasks_of_service(service)
        if task.desired_state < TaskState.REMOVE
    )
    return Decision(groups=groups) if groups else NOTHING

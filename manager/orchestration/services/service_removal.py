"""Service removal: marks all tasks of a deleted service to be stopped and deleted. Pure.

Called when a service is deleted. The reaper deletes the tasks once they have stopped.
"""

from datetime import datetime

from manager.orchestration.slots.transitions import remove
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.ids import IdSource, ServiceID

REASON = "its service was removed"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark every task of a service that no longer exists for removal."""
    del ids
    service = ServiceID(key)
    if view.service(service) is not None:
        return NOTHING
    removals = remove(view.tasks_of_service(service), REASON, now)
    groups = tuple(Group((change,), REASON) for change in removals)
    return Decision(groups=groups) if groups else NOTHING

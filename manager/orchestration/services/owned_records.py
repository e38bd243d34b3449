"""Deletes the records of a service, task, network or node that does not exist. Pure.

`manager.state.keyed_kinds` declares which. The key is the owner's ID. A new leader checks all
records.

COMPAT(stored 0.4): That includes those that a manager before 0.5 has left.
"""

from datetime import datetime

from manager.state.keyed_kinds import OWNED, records_of
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Delete, Group
from shoal.model.ids import IdSource, NetworkID, NodeID, ServiceID, TaskID


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete the records of one owner, if it is gone."""
    del now, ids
    if (
        view.service(ServiceID(key))
        or view.task(TaskID(key))
        or view.network(NetworkID(key))
        or view.node(NodeID(key))
    ):
        return NOTHING
    changes = tuple(map(Delete, records_of(view, OWNED, key)))
    return Decision(groups=(Group(changes, "their owner was removed"),)) if changes else NOTHING

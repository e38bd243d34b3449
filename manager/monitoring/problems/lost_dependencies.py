"""Blames a lost node for the failures of services that depend on a service there."""

from collections.abc import Mapping, Sequence
from datetime import timedelta

from manager.monitoring.problems.down_backends import OF_PROGRAMS
from manager.monitoring.problems.services import Trouble
from manager.state.lifecycle.dependencies import all_dependencies, stored_dependencies
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_NOTICED_WITHIN = timedelta(minutes=1)
"""A client can notice the loss of a node this long before the leader does."""


def node_of_lost_dependency(
    view: View, trouble: Trouble, away: Sequence[Node], blamed: Mapping[NodeID, list[Trouble]]
) -> NodeID | None:
    """Return the node whose loss took down a service in `depends_on` before this failure."""
    app, task = app_of(trouble.standing.service.spec.labels), trouble.task
    if not (away and app and task) or trouble.cause.kind not in OF_PROGRAMS:
        return None
    began = task.status.timestamp if trouble.is_failed_run else trouble.since
    needed = all_dependencies(stored_dependencies(view, app), trouble.name)
    for node in away:
        lost_at = node.lost_since or node.down_since
        is_later = lost_at is not None and began >= lost_at - _NOTICED_WITHIN
        down = {other.name for other in blamed.get(node.id, ()) if not other.serving}
        if is_later and not down.isdisjoint(needed):
            return node.id
    return None

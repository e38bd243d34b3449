"""Restarts of Shoal's daemons, during which a node's containers keep running. Pure."""

from datetime import datetime, timedelta

from shoal.model.objects import KeyedObject

RESTART_LIMIT = timedelta(minutes=5)
"""How long a node that restarts keeps its tasks without a session, if its host answers."""
ANNOUNCE_SECONDS = 3.0
"""How long a stopping daemon tries to announce the restart."""


class NodeRestart(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node whose daemons have stopped in an orderly way, keyed by node id.

    The leader deletes the record when the node is down, or has been back for a while.

    Attributes:
        is_presumed: the node lost its session while a manager restarted, so it may have found
            nobody to take its announcement.
        overdue_loss: the node's `lost_since`, once it would be down without this record.
    """

    table = "node-restarts"

    is_presumed: bool = False
    overdue_loss: datetime | None = None

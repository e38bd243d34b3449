"""The record of leaders that lost the leadership while they were running. Pure."""

from datetime import datetime, timedelta

from msgspec import Struct

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject

RECENT = "recent"
"""The name of the only record."""
WINDOW = timedelta(minutes=10)
"""For how long a loss is recent."""


class LeaderLoss(Struct, frozen=True, kw_only=True, gc=False):
    """A leader was late with its lease, or another manager took it for dead (`was_deposed`)."""

    node: NodeID
    at: datetime
    was_deposed: bool = False


class LeaderLosses(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The last losses, oldest first. Each former leader adds its own."""

    table = "leader-losses"

    losses: tuple[LeaderLoss, ...] = ()

    def recent(self, now: datetime) -> tuple[LeaderLoss, ...]:
        return tuple(loss for loss in self.losses if abs(now - loss.at) < WINDOW)

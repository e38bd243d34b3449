"""What users ask of a replicated volume. The API stores it, and the leader carries it out."""

import enum
from collections.abc import Mapping

from msgspec import field

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class Action(enum.StrEnum):
    """What a user can ask for, and when the request is done."""

    REPLICATE = "replicate"
    """Convert the plain volume on `node`. Done when both copies are current."""
    REVERT = "revert"
    """Convert the volume to a plain one on its primary. Done when the record is gone."""
    MOVE = "move"
    """Make `node` the primary, also of the volumes that share a service with this one. A node
    without a copy first replaces the second copy. Done when `node` is the primary."""
    PROMOTE = "promote"
    """Make the complete copy on `node` the primary and the only current one, even if it is
    stale or the record is unconfirmed. Writes that it lacks are lost."""
    REMOVE = "remove"
    """Delete the volume and all copies. Done when the record is gone; a node that is down
    deletes its copy when it returns."""


class VolumeRequest(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A user's request, keyed by the volume's name; a newer one replaces it.

    The leader deletes it when it is done, or sets `error` and keeps it for a day.

    Attributes:
        uid: the volume that the user meant; empty for REPLICATE.
        size: for REPLICATE, the least size in bytes; 0 for the default.
        labels: for REPLICATE, the volume's labels.
    """

    table = "volume-request"
    action: Action
    uid: str = ""
    node: NodeID | None = None
    size: int = 0
    labels: Mapping[str, str] = field(default_factory=dict)
    error: str = ""

    @property
    def name(self) -> str:
        return self.id.partition("/")[2]

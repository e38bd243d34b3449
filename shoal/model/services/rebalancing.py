"""The records of rebalancing: which services take part, and where their tasks belong. Pure."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import KeyedObject


class RebalancedServices(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The services that `shoal deploy` has deployed, keyed by app.

    They are rebalanced by default. A label would make an unchanged deploy a change. A later
    `docker stack deploy` leaves the record.

    COMPAT(stored 0.3): Services from before 0.4 have no record, so an upgrade alone moves
    nothing.
    """

    table = "app-rebalancing"

    names: tuple[str, ...] = ()


class Move(Struct, frozen=True, kw_only=True, gc=False):
    """A task that rebalancing has marked with `reason`, and the node for its replacement."""

    task_id: TaskID
    slot: int
    target: NodeID
    reason: str
    at: datetime


class TaskMoves(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What rebalancing remembers about a service, keyed by service ID.

    Attributes:
        origins: for slots that a shutdown moves, the node to return to.
        move: the last move, until its new task has proved to run.
        failed: the nodes on which a moved task of `spec_version` has failed, and when.
    """

    table = "task-moves"

    origins: Mapping[int, NodeID] = field(default_factory=dict)
    move: Move | None = None
    failed: Mapping[NodeID, datetime] = field(default_factory=dict)
    spec_version: int = 0

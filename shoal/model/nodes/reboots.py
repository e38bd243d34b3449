"""The stored records of the rolling reboot. Pure."""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum
from shlex import join

from msgspec import Struct, field

from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import KeyedObject

QUEUE, SCHEDULE = "queue", "schedule"
"""The names of the only `RollingReboot` and the only `RebootSchedule`."""
CANCEL_COMMAND = "shoal node reboot --cancel"


class Selection(StrEnum):
    """Which nodes are rebooted."""

    NAMED = "named"
    ALL = "all"
    NEEDED = "needed"


class QueueState(StrEnum):
    """`STOPPED` is a failure. It holds back the schedule until a user has seen it."""

    RUNNING = "running"
    FINISHED = "finished"
    STOPPED = "stopped"
    CANCELLED = "cancelled"


class RebootPhase(StrEnum):
    """How far a node is. Its agent gets the order only once `REBOOTING` is stored."""

    QUEUED = "queued"
    WAITING = "waiting"
    MOVING = "moving"
    REBOOTING = "rebooting"
    RECOVERING = "recovering"
    DONE = "done"
    NOT_NEEDED = "not needed"
    REMOVED = "removed"


ENDED_PHASES = (RebootPhase.DONE, RebootPhase.NOT_NEEDED, RebootPhase.REMOVED)
AWAY_PHASES = (RebootPhase.MOVING, RebootPhase.REBOOTING)


class QueuedNode(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A node of the queue. With another boot than `boot_id`, it has been rebooted."""

    node_id: NodeID
    name: str
    boot_id: str
    phase: RebootPhase = RebootPhase.QUEUED


class RollingReboot(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The running or last rolling reboot. `updated_at` is its last change.

    Attributes:
        incarnation: the cluster's when it began; a restored cluster has another one.
        nodes: in the order of their turns. At most one is between queued and ended.
        since: when that node entered its phase. The queue stops if it lasts until `deadline`.
        healthy: the services that were ready before that node's tasks moved.
        message: what it waits for, or why it has stopped or was cancelled.
    """

    table = "rolling-reboot"

    uid: str
    incarnation: int
    selection: Selection
    is_scheduled: bool = False
    state: QueueState = QueueState.RUNNING
    nodes: tuple[QueuedNode, ...]
    since: datetime
    deadline: datetime
    healthy: tuple[ServiceID, ...] = ()
    message: str = ""

    @property
    def is_running(self) -> bool:
        return self.state is QueueState.RUNNING

    @property
    def current(self) -> QueuedNode | None:
        """The first node whose turn has not ended."""
        return next((node for node in self.nodes if node.phase not in ENDED_PHASES), None)


class RebootSchedule(KeyedObject, frozen=True, kw_only=True, gc=False):
    """When the leader begins a rolling reboot.

    Attributes:
        nodes: the names of the named ones, by ID.
        is_restored: `shoal restore` has paused it, until a user sets it again.
    """

    table = "reboot-schedule"

    cron: str
    selection: Selection
    nodes: Mapping[NodeID, str] = field(default_factory=dict)
    due_at: datetime
    is_restored: bool = False

    @property
    def command(self) -> str:
        """The command that sets this schedule."""
        nodes = self.nodes.values() or (f"--{self.selection}",)
        return join(("shoal", "node", "reboot", *nodes, "--schedule", self.cron))

"""What an agent reports about its copies of replicated volumes, and what it asks for."""

import enum

import msgspec

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject
from shoal.model.replication.records import Discard, VolumeRecord


class Ask(enum.StrEnum):
    """The changes of a record that a primary can ask for. Each raises the epoch."""

    DROP = "drop"
    """Remove `node` from `current`. Raises the epoch also if it is no member, which settles an
    unanswered JOIN."""
    JOIN = "join"
    """Add `node` to `current`: it has caught up, is marked complete, and gets every write."""
    RESIGN = "resign"
    """The primary cannot use its own image: promote the other copy. There is no answer while
    that is impossible."""
    GROW = "grow"
    """Set the size to `size`."""
    HAND_OVER = "hand-over"
    """The volume is cleanly unmounted and both images are equal. The primary does not mount it
    again before it has seen a higher epoch."""
    CONVERTED = "converted"
    """The image, with a file system of `size`, has the directory's files and is synced."""
    REVERTED = "reverted"
    """The new directory has the image's files and is synced."""
    ABORT = "abort"
    """The conversion, in either direction, has failed for `reason`."""


class CopyRequest(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A primary's request. It counts only while the record has exactly this `epoch`.

    It stays in the report until the agent sees a higher epoch. The leader may still carry out a
    request that the agent has withdrawn or replaced, as long as the epoch is the same.
    """

    ask: Ask
    epoch: int
    node: NodeID | None = None
    size: int = 0
    reason: str = ""


class CopyState(enum.StrEnum):
    """What a node is doing with its copy. For display; no rule depends on it."""

    IDLE = "idle"
    PREPARING = "preparing"
    """Formatting, converting or mounting."""
    MOUNTED = "mounted"
    STALLED = "stalled"
    """Mounted, but writes wait for the other copy or for a drop."""
    SYNCING = "syncing"
    """The primary is bringing the other copy up to date."""
    SERVING = "serving"
    """The copy accepts the primary's writes."""
    FAILED = "failed"


class CopyReport(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One copy on a node. Figures are coarse, so that steady load causes no new report.

    Attributes:
        record: the newest record that the agent has saved.
        is_complete: the image exists and holds a whole file system, of whatever age. False from
            before a catch-up or comparison first writes to it until that has ended. An
            incomplete copy is never promoted, not even by a person.
        used_bytes: in the file system; only the primary knows it.
        progress: percent of the running catch-up, comparison or conversion.
        error: why the copy does not work, with what to do about it.
    """

    record: VolumeRecord
    state: CopyState = CopyState.IDLE
    is_complete: bool = False
    request: CopyRequest | None = None
    used_bytes: int = 0
    progress: int = 0
    error: str = ""


class ReplicationReport(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node's report. Its `copies` are always all that it has saved, from the first report on.

    Attributes:
        obstacle: why the node cannot hold copies, with what to do; empty if it can.
        free_bytes: space that further copies can reserve, rounded down coarsely.
        discarded: the orders in the node's present assignments that it has dealt with.
    """

    obstacle: str = ""
    free_bytes: int = 0
    copies: tuple[CopyReport, ...] = ()
    discarded: tuple[Discard, ...] = ()

    def copy_of(self, uid: str) -> CopyReport | None:
        return next((copy for copy in self.copies if copy.record.uid == uid), None)


class NodeReplication(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node's last report, keyed by node ID.

    `incarnation`: the cluster's when the report arrived, which tells it from a restored one.
    """

    table = "node-replication"
    # COMPAT(stored 0.2): None after a report of an agent before 0.3.
    report: ReplicationReport | None = None
    incarnation: int = 0

"""The record of a replicated volume: as stored, as sent to nodes, and as nodes save it."""

import enum
from collections.abc import Mapping
from datetime import datetime

import msgspec
from msgspec import field

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject
from shoal.model.replication.history import AssignedHistory

COPIES = 2
ROOM_FACTOR = 2
"""A converted volume gets this many times the room that its files need."""
DEFAULT_SIZE = 2 << 30
"""The initial size of a volume's file system, in bytes."""


class Phase(enum.StrEnum):
    """What a volume's nodes are doing. Tasks use a volume only while it is REPLICATED."""

    CREATING = "creating"
    """The primary formats an image unless it has a complete one, makes the first copy and asks
    for JOIN, which leads to REPLICATED. No task has written yet, so if the primary fails, the
    leader discards the attempt and begins another with a new uid."""
    CONVERTING = "converting"
    """The leader stops the tasks. Once no container uses the primary's plain directory, its
    agent builds an image from it, verifies that and asks for CONVERTED, which leads to
    REPLICATED with one current copy. The agent deletes the directory only after it has seen two
    current copies. ABORT leads to a `Discard` that keeps the directory."""
    REPLICATED = "replicated"
    """The primary mounts the volume, and brings a stale copy up to date."""
    REVERTING = "reverting"
    """The leader stops the tasks. Once no container uses the volume, the primary copies its
    files to a new directory, verifies and syncs that, and asks for REVERTED, which leads to a
    `Discard` that keeps the directory. ABORT leads back to REPLICATED, and the new directory is
    deleted. Rules 1 to 8 hold meanwhile."""


class VolumeRecord(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The roles of a volume's nodes. `uid` and `epoch` together identify its content.

    An agent saves a record durably before it acts on it, and ignores lower epochs. A node that
    is not in `copies` stops its processes and keeps its image until it gets a `Discard`.

    Attributes:
        uid: random; tells the volume from an earlier or later one of the same name.
        epoch: rises with every change, not always by one.
        copies: the nodes that should hold a copy, including the primary. There is only one
            while no node can replace a removed one.
        current: the copies that have every acknowledged write; always includes the primary.
        successor: a planned swap of roles. The leader stops the tasks; once no container uses
            the volume, the primary unmounts it, flushes both copies and asks for HAND_OVER. The
            successor then becomes the primary and both stay current. So a new primary that is
            not alone in `current` knows that the images are equal.
        size: bytes of the file system, which each copy reserves.
        labels: the Docker labels of the volume.
    """

    name: str
    uid: str
    epoch: int
    phase: Phase
    primary: NodeID
    copies: tuple[NodeID, ...]
    current: tuple[NodeID, ...]
    successor: NodeID | None = None
    size: int = DEFAULT_SIZE
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def secondary(self) -> NodeID | None:
        """The node that should hold the other copy, current or not."""
        return next((node for node in self.copies if node != self.primary), None)

    @property
    def is_redundant(self) -> bool:
        """Whether two copies are current."""
        return len(self.current) >= COPIES

    @property
    def is_usable(self) -> bool:
        """Whether containers may start to use the volume on the primary."""
        return self.phase is Phase.REPLICATED and self.successor is None


class Discard(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An order to delete a node's copy: the volume was removed, or has other copies now.

    The agent confirms it in `ReplicationReport.discarded`, also if it has no such copy or the
    order does not apply.

    Attributes:
        keeps_directory: the volume lives on as a plain directory on this node: the original
            after an aborted conversion, or the new directory after REVERTED.
    """

    name: str
    uid: str
    epoch: int
    keeps_directory: bool = False

    def applies_to(self, saved: VolumeRecord) -> bool:
        """Whether the order is newer than a saved record; one from a restored store is not."""
        return self.uid == saved.uid and self.epoch > saved.epoch


class AssignedReplication(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node's part of the replicated volumes.

    Attributes:
        records: of the volumes of which the node has or should have a copy.
        discards: may name an earlier volume with the name of one in `records`, which then waits
            until that is deleted.
        addresses: the cluster IP addresses of the nodes in `records`, by node ID.
        down: those of these nodes that are down, or are shutting down with the quorum. Their
            copies do not catch up, and a starting primary asks for a drop at once.
        unconfirmed: the names of the records that are withheld (rule 8). The node must not
            create a plain volume in the place of one.
        histories: one for each of `records` (rule 9).
    """

    records: tuple[VolumeRecord, ...] = ()
    discards: tuple[Discard, ...] = ()
    addresses: Mapping[str, str] = field(default_factory=dict)
    down: tuple[NodeID, ...] = ()
    unconfirmed: tuple[str, ...] = ()
    histories: tuple[AssignedHistory, ...] = ()

    def expects(self, name: str, *, exists: bool) -> bool:
        """Whether a name is that of a copy, which the node may not hold yet.

        `exists`: the node has a volume of that name.
        """
        if name in self.unconfirmed:
            return not exists
        return any(
            record.name == name and not (record.phase is Phase.CONVERTING and exists)
            for record in self.records
        )


class ReplicatedVolume(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A volume's record in the store, keyed by the volume's name.

    Attributes:
        incarnation: the cluster's incarnation in which the record was last known to be the
            newest. If the cluster has another one, the record is unconfirmed (rule 8).
        former: nodes whose copy was replaced. They keep it until two copies are current.
        hostnames: by node ID, for messages after a node is removed.
        stale_since: since when only one copy is current.
        away_since: since when the second copy's node is down, drained or unable to hold it.
    """

    table = "replicated-volume"
    record: VolumeRecord
    incarnation: int
    former: tuple[NodeID, ...] = ()
    hostnames: Mapping[str, str] = field(default_factory=dict)
    stale_since: datetime | None = None
    away_since: datetime | None = None

    @property
    def name(self) -> str:
        return self.record.name


class DiscardedCopy(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A `Discard` that its node has not confirmed yet, keyed `<node>/<uid>`."""

    table = "discarded-copy"
    node_id: NodeID
    discard: Discard

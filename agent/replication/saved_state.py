"""What a node remembers about its copy of a volume, across restarts and power cuts. Pure."""

from typing import Protocol

import msgspec

from agent.replication.marks import generation_of
from agent.replication.peers import Attempt
from shoal.model.ids import NodeID
from shoal.model.replication.history import Generation
from shoal.model.replication.records import Discard, VolumeRecord


class SavedState(msgspec.Struct, frozen=True, kw_only=True):
    """One copy's state. A change is saved before the step that depends on it.

    Attributes:
        record: the newest that this node has seen.
        secondary_address: the IP address of `record.secondary`.
        discard: the order that is being carried out.
        has_name: this volume, and no other of the same name, holds the name on this node.
        has_original: a directory may be set aside, from a conversion in either direction.
        is_complete: the image holds a whole file system.
        mark: see `marks`. A secondary with its primary's mark differs from it only in blocks
            that the primary's bitmap has noted, so it needs no comparison.
        next_mark: what this primary has sent to replace `mark`, without an answer so far.
        chosen_epoch: as the primary, this copy outranks the generations of earlier epochs.
        engine: the primary's volume engine in `attempt`, on the secondary.
        has_led: this node ran the volume engine under `mark` and did not stop cleanly, so the
            mark says nothing about its image to another primary.
        is_sealed: nothing was written since a clean stop, which left both images equal. Only
            then does a new volume engine, with its empty bitmap, keep the mark.
        peer: the other node of `attempt`.
        attempt: the newest that this node began as the primary, or accepted as the secondary.
        join_epoch: the epoch at which this node asked to add `peer` to the current copies.
    """

    record: VolumeRecord
    secondary_address: str = ""
    discard: Discard | None = None
    has_name: bool = False
    has_original: bool = False
    is_complete: bool = False
    mark: str = ""
    next_mark: str = ""
    chosen_epoch: int = 0
    engine: str = ""
    has_led: bool = False
    is_sealed: bool = False
    peer: NodeID | None = None
    attempt: Attempt = Attempt()
    join_epoch: int | None = None

    @property
    def is_joining(self) -> bool:
        """Whether the leader may still carry out a request to add `peer`."""
        return self.join_epoch is not None and self.join_epoch >= self.record.epoch

    @property
    def generation(self) -> Generation | None:
        return generation_of(self.mark)

    @property
    def sent_generation(self) -> Generation | None:
        """The highest generation that this node may have given to the other copy."""
        return generation_of(self.next_mark) or self.generation

    @property
    def rank(self) -> Generation | None:
        """The highest generation that this primary may overwrite; None if that is unknown."""
        sent = self.sent_generation
        return sent and max(sent, Generation(epoch=self.chosen_epoch))


class StateStore(Protocol):
    """The saved states of a node. Raises only `shoal.model.errors`."""

    async def load(self) -> list[SavedState]:
        """Return the state of every copy."""
        ...

    async def save(self, state: SavedState) -> None:
        """Replace a copy's state; return when it would survive a power cut."""
        ...

    async def remove(self, uid: str) -> None:
        """Delete a copy's state durably. Idempotent."""
        ...

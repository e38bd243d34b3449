"""Rule 9: tells a copy whose host has returned to a snapshot from one that is up to date.

A snapshot takes a node's saved state back together with its image, so only others can notice
it: the node with the other copy, and the managers. Both remember a copy's `Generation`.
"""

import msgspec

from shoal.model.objects import KeyedObject


class Generation(msgspec.Struct, frozen=True, kw_only=True, order=True, gc=False):
    """How far two linked copies have come. It rises after writes, and never falls."""

    epoch: int = 0
    number: int = 0


class CopyHistory(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What an agent reports about the age of a copy, beside its `CopyReport`.

    Attributes:
        generation: None while the copy is compared.
        missed: a generation that this primary lacks, and that the other copy may have.
        prefers_other: this primary has restarted, and the other copy has run throughout. Only
            that one is sure to have the writes since the last generation.
    """

    uid: str
    # COMPAT(stored 0.5): Also None if a primary before 0.6 has filled the copy.
    generation: Generation | None = None
    missed: Generation | None = None
    prefers_other: bool = False


class KnownHistory(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What the managers remember about one copy.

    Attributes:
        epoch: of the record in the report that this came with.
        newest: the highest generation that the copy has had or missed.
        is_older: the copy has fallen behind `newest`, and has not caught up yet.
    """

    uid: str
    name: str
    # COMPAT(stored 0.5): A manager before 0.6 stored later reports without updating this.
    epoch: int
    newest: Generation = Generation()
    is_older: bool = False
    prefers_other: bool = False


class NodeHistories(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The histories of a node's copies, keyed by node ID. Written with each of its reports."""

    table = "node-copy-histories"
    copies: tuple[KnownHistory, ...] = ()

    def copy_of(self, uid: str) -> KnownHistory | None:
        return next((copy for copy in self.copies if copy.uid == uid), None)


class ChosenCopy(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A person's last promotion, keyed by the volume's name.

    The copy that became the primary at `epoch` outranks all generations of earlier epochs.
    """

    table = "chosen-copy"
    uid: str
    epoch: int


class AssignedHistory(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What a node receives with a volume's record.

    Attributes:
        chosen_epoch: that of the `ChosenCopy`, or 0.
        missed: the generation behind which the node's copy has fallen.
    """

    uid: str
    chosen_epoch: int = 0
    missed: Generation | None = None

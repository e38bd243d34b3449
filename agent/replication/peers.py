"""What a volume's primary asks of the node that holds the other copy.

`agent.replication.peer_client` sends these calls to that node's agent, where
`agent.replication.secondary` answers them. A call may be lost, repeated or arrive late, so each
names its `Attempt`, and the answering node rejects all attempts but the newest.
"""

from typing import Annotated, Final, Protocol

import msgspec

from agent.replication.data_path import CHUNK, MAX_SIZE, Endpoint
from shoal.model.ids import NodeID
from shoal.model.replication.history import Generation

HASHES_PER_CALL: Final = 64

Size = Annotated[int, msgspec.Meta(ge=0, le=MAX_SIZE, multiple_of=CHUNK)]
Mark = Annotated[str, msgspec.Meta(max_length=64)]


class Attempt(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """One connection of a primary to the other copy. Later ones compare as greater."""

    epoch: int = 0
    number: int = 0


class PeerRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A call about the volume `uid`."""

    uid: str
    attempt: Attempt


class Inspect(PeerRequest, frozen=True, kw_only=True):
    """Ask how far the other copy has come, at any epoch."""


class Inspection(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `Inspect`.

    Attributes:
        generation: None if that is unknown, or the copy is incomplete.
        is_served: the copy is current, and the server of this or a later attempt still runs.
    """

    generation: Generation | None = None
    is_served: bool = False


class Serve(PeerRequest, frozen=True, kw_only=True):
    """Begin an attempt: start a server with a new key. Both nodes must be at the same epoch.

    A stale copy becomes incomplete. A current one refuses unless it has the primary's `mark`.

    Attributes:
        next_mark: see `SavedState`; the copy may have either mark.
        generation: the primary's. A complete copy of a higher one refuses (rule 9).
        engine: the primary's volume engine. An incomplete copy keeps its mark only for the one
            that has written to it, because no other bitmap covers those writes.
    """

    mark: Mark
    size: Size
    next_mark: Mark = ""
    generation: Generation | None = None
    engine: Mark = ""


class Serving(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `Serve`. With `has_mark`, the primary's bitmap covers all differences."""

    server: Endpoint
    has_mark: bool


class Hashes(PeerRequest, frozen=True, kw_only=True):
    """Ask for the hashes of `count` chunks, from chunk `first` on."""

    first: Annotated[int, msgspec.Meta(ge=0, lt=MAX_SIZE // CHUNK)]
    count: Annotated[int, msgspec.Meta(ge=1, le=HASHES_PER_CALL)]


class Reserve(PeerRequest, frozen=True, kw_only=True):
    """Reserve disk space, before the file system grows."""

    size: Size


class Confirm(PeerRequest, frozen=True, kw_only=True):
    """The copy has every write so far: it is complete, and gets a new `mark`.

    It refuses unless it has that mark already, or the `previous` one.
    """

    mark: Mark
    size: Size
    previous: Mark | None = None


class Seal(PeerRequest, frozen=True, kw_only=True):
    """The primary has stopped cleanly: end the attempt, and note that the images are equal."""


class Peer(Protocol):
    """Another node. Raises only `shoal.model.errors`; the caller sets the deadline."""

    async def inspect(self, request: Inspect) -> Inspection: ...

    async def serve(self, request: Serve) -> Serving: ...

    async def hashes(self, request: Hashes) -> list[bytes]: ...

    async def reserve(self, request: Reserve) -> None: ...

    async def confirm(self, request: Confirm) -> None: ...

    async def seal(self, request: Seal) -> None: ...


class Peers(Protocol):
    """The other nodes of the cluster."""

    def to(self, node: NodeID, address: str) -> Peer:
        """Return the node at that IP address. This opens no connection."""
        ...

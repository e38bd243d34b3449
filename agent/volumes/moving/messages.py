"""The two streams of a pass: the target's inventory, and the source's changes. Blocking.

A stream is a series of frames, each a length and a MessagePack list of messages. It has
`Begin`, the directories in the order of their paths, and `End`. `Working` and `Failed` may
appear anywhere. Nodes of different releases read these: a change needs a new route.
"""

import os
from collections.abc import Iterator
from typing import BinaryIO

import msgspec

from shoal.common.clock import monotonic

Location = tuple[bytes, ...]
"""A path in the volume, as its names."""
Digests = dict[int, bytes]
"""By the number of a file's segment, the digests of its blocks. Holes may be left out."""

_FRAME_BYTES, _MAX_FRAME_BYTES = 256 << 10, 1 << 31
_REPORT_SECONDS, _REPORT_BYTES = 0.5, 2 << 20
"""Bytes count too, because the buffers before a slow link take many megabytes at once."""


class PassFailed(Exception):
    """The files cannot be copied in this way."""


class Interrupted(Exception):
    """The pass was cut short, and another one may succeed."""


class _Message(msgspec.Struct, array_like=True, tag=True, gc=False):
    pass


class Begin(_Message):
    """`token` names the inventory, so changes are applied only to the state that it lists."""

    token: str


class Working(_Message):
    """Shows that the writer makes progress; `done` counts the bytes that it has passed."""

    done: int


class Failed(_Message):
    """Passes a failure on to the next step."""

    reason: str
    is_interruption: bool


class End(_Message):
    """Shows that the stream is complete."""


class Listing(_Message):
    """What one directory of the partial copy has.

    `stamps` has the stamp that each file had on the source when it was read, or None if that
    proves nothing. Of an inode's names, at most one has a stamp or `digests`.
    """

    path: Location
    stamp: int | None = None
    directories: set[bytes] = set()
    stamps: dict[bytes, int | None] = {}
    digests: dict[bytes, Digests] = {}


class Metadata(msgspec.Struct, array_like=True, gc=False):
    """A file's attributes on the source; `stamp` is as in `Listing`."""

    mode: int
    owner: int
    group: int
    modified_ns: int
    attributes: dict[bytes, bytes]
    stamp: int | None


class Enter(_Message):
    """Begins the changes of a directory's own entries."""

    path: Location


class Leave(_Message):
    """Ends the changes of a directory."""

    metadata: Metadata


class Remove(_Message):
    """Removes a file, or a directory with all that it contains."""

    name: bytes


class MakeDirectory(_Message):
    """Creates an empty directory."""

    name: bytes


class HardLink(_Message):
    """Gives another name to a file that this pass has already compared."""

    name: bytes
    original: Location


class Special(_Message):
    """A symbolic link to `target`, a `device`, or a named pipe."""

    name: bytes
    target: bytes
    device: int
    metadata: Metadata


class Open(_Message):
    """Begins a regular file. It is patched if the inventory has its digests, else replaced."""

    name: bytes


class Segment(_Message):
    """Changes the open file: `holes` are (offset, length), and `pieces` (offset, data)."""

    number: int
    digests: bytes
    holes: list[tuple[int, int]]
    pieces: list[tuple[int, bytes]]


class Close(_Message):
    """Ends a regular file."""

    size: int
    metadata: Metadata


Message = (
    Begin
    | Working
    | Failed
    | End
    | Listing
    | Enter
    | Leave
    | Remove
    | MakeDirectory
    | HardLink
    | Special
    | Open
    | Segment
    | Close
)


class Writer:
    """Writes messages in frames, and `Working` regularly while `advance` is called."""

    def __init__(self, output: BinaryIO) -> None:
        self._output = output
        self._pending: list[Message] = []
        self._size = 0
        self._done = 0
        self._reported = 0
        self._report_at = 0.0

    def send(self, message: Message, size: int = 100) -> None:
        self._pending.append(message)
        self._size += size
        if self._size >= _FRAME_BYTES:
            self.flush()

    def advance(self, size: int) -> None:
        self._done += size
        now = monotonic()
        if now >= self._report_at or self._done >= self._reported + _REPORT_BYTES:
            self._report_at = now + _REPORT_SECONDS
            self._reported = self._done
            self._pending.append(Working(self._done))
            self.flush()

    def flush(self) -> None:
        frame = msgspec.msgpack.encode(self._pending)
        self._output.write(len(frame).to_bytes(4))
        self._output.write(frame)
        self._output.flush()
        self._pending, self._size = [], 0

    def end(self) -> None:
        self._pending += (Working(self._done), End())
        self.flush()


def read_messages(source: BinaryIO) -> Iterator[Message]:
    """Yield the messages before `End`; raise if the stream fails or is cut short."""
    decoder = msgspec.msgpack.Decoder(list[Message])
    while len(head := source.read(4)) == 4:
        if (length := int.from_bytes(head)) > _MAX_FRAME_BYTES:
            raise PassFailed("a directory has too many files or blocks to compare")
        if len(frame := source.read(length)) < length:
            break
        for message in decoder.decode(frame):
            if type(message) is End:
                return
            if type(message) is Failed:
                raise (Interrupted if message.is_interruption else PassFailed)(message.reason)
            yield message
    raise Interrupted("the stream from the other node was cut short")


def failure_at(path: Location, error: OSError) -> PassFailed:
    name = b"/".join(path).decode(errors="backslashreplace")
    return PassFailed(f"/{name}: {os.strerror(error.errno) if error.errno else error}")

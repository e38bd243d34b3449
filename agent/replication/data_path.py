"""The interface between the replicator and the programs that carry a volume's data.

    container > file system > volume engine > image
                              volume engine > link > server > the other node's image
                              volume engine > sink

A write or flush returns when the image and the link have both answered. Without an answer it
waits for ever, and is repeated to the next link or sink. The sink answers at once and discards
the data. Reads come from the local image only. The data path decides nothing: it knows neither
epochs nor which copy is current.

Server, link, sink, volume engine and mount outlive the agent; a reboot leaves only the image.
Implemented by `agent.replication.qemu`, and tested by `tests/contract/test_data_path.py`.
"""

import enum
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final, Protocol, override

import msgspec

CHUNK: Final = 1 << 20
"""The bytes that one hash covers. Every size is a multiple of it."""

MAX_SIZE: Final = 1 << 40
"""The largest file system."""


class DataPathError(Exception):
    """An operation failed. The text names the cause, for users."""


class NoSpace(DataPathError):
    """The node's disk has no room for the image, or the image none for the files."""


class NeedsUnmount(DataPathError):
    """This host cannot grow a mounted file system."""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """Where a server listens, and the key that it accepts. Each start has a new key."""

    address: str
    port: int
    key: str

    @override
    def __repr__(self) -> str:
        return f"Endpoint({self.address}, {self.port})"


class Fault(enum.Enum):
    """An I/O error. It lasts until the volume engine ends; the images may differ after it."""

    LOCAL_DISK = "local disk"
    OTHER_COPY = "other copy"
    FILE_SYSTEM = "file system"


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """A mounted file system. `size` is that of `create` or `grow`; `used` includes overhead."""

    size: int
    used: int
    inodes: int = 0
    inodes_used: int = 0


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """What exists of a volume on this node, whichever agent started it.

    Attributes:
        reserved: the bytes reserved for the image; 0 without an image.
        server: the running server.
        link: the server that the running link was started for, reachable or not.
        sink: a sink runs. With neither link nor sink, a volume engine's writes wait.
        engine: an ID of the running volume engine, new at each start; empty if none runs. The
            bitmap lives and ends with it.
        mounted: also true for the dead mount of a crashed volume engine; `kill` removes it.
        usage: set while the file system is mounted on a running volume engine.
        progress: bytes done and bytes in all of a running `catch_up`.
    """

    reserved: int = 0
    server: Endpoint | None = None
    link: Endpoint | None = None
    sink: bool = False
    engine: str = ""
    mounted: bool = False
    fault: Fault | None = None
    usage: Usage | None = None
    progress: tuple[int, int] | None = None


class LocalCopy(Protocol):
    """One volume's image and processes on this node.

    Every method may raise `DataPathError`, may be cancelled, and may be repeated after a crash.
    Those marked *stalls* wait as long as the link does not answer, so run them beside the loop
    that decides. They run one at a time. All others return without the other node, also while
    one of those stalls. `use_sink` lets a stalled method go on, and `kill` makes it raise.
    """

    @property
    def directory(self) -> Path:
        """The root of the file system. It exists only while that is mounted."""

    async def observe(self) -> Observation:
        """Return the present state. Cheap enough to be called every second."""

    async def changed(self) -> None:
        """Wait until a process has ended or a fault occurred since the last `observe`.

        May return without a change.
        """

    # The image

    async def create(self, size: int, source: Path | None = None) -> None:
        """Make the image, with the files of `source` or else an empty `FILES_DIRECTORY`.

        The files are read back and compared. The image appears atomically and durably, and
        replaces an existing one. Nothing may run.
        """

    async def reserve(self, size: int) -> None:
        """Reserve at least `size` bytes of disk space; make a blank image if there is none.

        Raises `NoSpace` and keeps the former reservation if the disk is too full.
        """

    async def hashes(self, first: int, count: int) -> list[bytes]:
        """Return a hash for each of `count` chunks of the image, from chunk `first` on."""

    async def extract(self, target: Path) -> None:
        """Copy the image's files into the new directory `target`, compare them, and sync them.

        Nothing may run. After an interruption the caller removes `target`.
        """

    async def remove(self) -> None:
        """End every process, and delete the image."""

    # On the node that is not the primary

    async def serve(self, address: str) -> Endpoint:
        """End a running server, flush the image, and start a server with a new key.

        Refused while a volume engine runs.
        """

    async def stop_server(self) -> None:
        """Kill the server, and wait until it can write no more."""

    async def forget_key(self) -> None:
        """Let the server accept no further link. One that is connected goes on.

        So a host that returns to a snapshot of its memory cannot connect again.
        """

    # On the primary

    async def use_link(self, server: Endpoint) -> None:
        """Replace the link or sink by a new link. If that cannot connect, keep the old one.

        Under a running volume engine, the other copy is complete only after a `catch_up`, even
        if a link to the same server is replaced: a flush may not cover the old link's writes.
        """

    async def use_sink(self) -> None:
        """Replace the link by a sink: from now on writes are acknowledged with one copy."""

    async def probe(self) -> None:
        """Return when the server has answered a read through the link.

        Waits as long as the server is silent or cannot read its disk, so the caller sets the
        deadline; may run beside any method. Raises if there is no link, or if it ends.
        """

    async def start_engine(self) -> None:
        """Flush the image and start the volume engine, with a new bitmap of its writes.

        Needs a link or sink, and is refused while a server runs. It writes nothing.
        """

    async def mount(self) -> None:
        """Mount the file system, after a repair if it has had errors. *Stalls*."""

    async def unmount(self) -> None:
        """Unmount, and flush both images; the volume engine goes on. *Stalls*.

        If this returns and the copy was current throughout, the images are equal and durable:
        a `kill` after it is a clean stop. Raises if the file system is in use or had a fault.
        """

    async def kill(self) -> None:
        """Kill the volume engine, then link or sink, and detach the mount and any snapshot.

        Waiting and later writes fail. Containers that use the mount need not have ended.
        """

    async def mark(self, chunks: Sequence[int]) -> None:
        """Add chunks to the bitmap, so that `catch_up` sends them. *Stalls*.

        For a first copy or after a crash: with the volume engine running and the new server
        started, mark the chunks whose `hashes` differ. Writes may go on meanwhile.
        """

    async def catch_up(self) -> None:
        """Send all that the bitmap has noted through the link, and flush it. *Stalls*.

        Raises unless the same link ran from start to end. The bitmap is kept.
        """

    async def checkpoint(self, flushed: Callable[[], Awaitable[None]] | None = None) -> None:
        """Flush both images, and clear the bitmap of the writes before that. *Stalls*.

        Only while the other copy is complete, or before a comparison. Raises and clears
        nothing unless the same link ran from start to end. If there is anything to clear,
        `flushed` is awaited between the two steps, and may prevent the second by raising.
        """

    async def grow(self, size: int) -> None:
        """Grow the file system, mounted or not, after `reserve` on both nodes. *Stalls*.

        Needs the volume engine. After `NeedsUnmount`, repeat it while unmounted.
        """

    def snapshot(self) -> AbstractAsyncContextManager[Path]:
        """Provide `directory` as it is now, read-only, while writes go on. *Stalls*.

        Other methods may run while it is open. Leaving raises if the snapshot broke meanwhile.
        """


class DataPath(Protocol):
    """The copies on this node. A volume is named by its `uid`."""

    def copy(self, uid: str) -> LocalCopy:
        """Return the volume's copy, always the same object. This creates nothing."""

    async def free_space(self) -> int:
        """Return the bytes that `create` and `reserve` can still take."""

    async def close(self) -> None:
        """Stop watching. Processes and mounts stay, for the next agent."""

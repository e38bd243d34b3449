"""What the replicator and the container engine need from each other.

The replicator mounts a replicated volume's file system wherever it likes. Containers get the
directory `FILES_DIRECTORY` in it; the engine keeps its own notes and temporary files beside
that directory, so they fail over with the data.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol


class VolumeHost(Protocol):
    """The container engine, as the replicator sees it. Every call is idempotent.

    A volume is *held* from `hold` or `hold_directory` until `forget` or `restore_original`,
    also across restarts: no version of the agent then creates a directory of that name. A held
    volume is *closed* after each start of the agent; running containers are left alone.
    Implemented by `agent.engine.replicated_volumes`.
    """

    def held(self) -> Collection[str]:
        """Return the names of the held volumes."""
        ...

    async def hold(self, name: str, labels: Mapping[str, str]) -> None:
        """Reserve the name for a copy. Call it before the copy's image is created.

        Raises:
            Conflict: another volume of this node has the name, and has files or is in use.
        """
        ...

    async def hold_directory(self, name: str) -> Path:
        """Stop the users of a plain volume, hold it, and set its directory aside.

        Returns the original, which becomes the root of the file system (`mkfs.ext4 -d`).

        Raises:
            NotFound: there is no such volume, or its original was dropped.
            FailedPrecondition: its files are not in a directory of its own.
        """
        ...

    async def open(self, name: str, mount: Path) -> None:
        """Let containers use the file system at `mount`, which must have `FILES_DIRECTORY`."""
        ...

    def close(self, name: str, reason: str) -> None:
        """Make new containers wait, with the delay "waits for volume NAME: REASON"."""
        ...

    def is_in_use(self, name: str) -> bool:
        """Whether a container runs or starts with the volume."""
        ...

    async def vacate(self, name: str, reason: str, *, kill: bool) -> None:
        """Close a volume, end its containers and jobs, and wait until it can be unmounted.

        Containers get their grace period, unless `kill` is set; their tasks fail with `reason`
        and are replaced. Kill the volume engine first if it may be stalled.

        Raises:
            Conflict: a container has survived SIGKILL, or still has a mount of it; call again.
        """
        ...

    async def replace_original(
        self, name: str, extract: Callable[[Path], Awaitable[None]]
    ) -> None:
        """Make a new original of a vacated volume, atomically and durably.

        `extract` copies the whole file system into the given new directory, and syncs it.
        """
        ...

    async def drop_original(self, name: str) -> None:
        """Delete the directory that `hold_directory` or `replace_original` set aside."""
        ...

    async def restore_original(self, name: str) -> None:
        """Make the original the plain volume. Then the image may be deleted.

        Raises:
            NotFound: the volume is held, but has no original.
        """
        ...

    async def forget(self, name: str) -> None:
        """Free the name of a vacated volume whose copy has been deleted from this node."""
        ...


class ReplicatedStorage(Protocol):
    """The replicator, as the container engine sees it. It is asked only about open volumes."""

    def snapshot(self, name: str) -> AbstractAsyncContextManager[Path]:
        """Mount a read-only snapshot of the file system during the block; yield its root."""
        ...

    async def make_room(self, name: str, size: int, files: int) -> None:
        """Grow the file system until more bytes and files fit, or raise ResourceExhausted."""
        ...

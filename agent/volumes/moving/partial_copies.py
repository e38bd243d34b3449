"""Keeps the copies of volumes that move to this node where no container can mount them."""

import asyncio
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from agent.disk import renames
from agent.disk.tree_removal import remove_tree
from shoal.common.clock import Clock
from shoal.common.linux.disk_space import exhausted_part
from shoal.common.linux.listings import matching
from shoal.model.api.volume_moves import PARTIAL_COPY_TIME
from shoal.model.errors import Conflict

FILES = "files"
"""The directory with the volume's files."""
LISTED, APPLIED = "listed", "applied"
"""Files with the token of the last inventory: before its pass begins, and after it ends."""
IN_USE = "another command is moving the volume to this node: wait for it, or interrupt it"
_DIRECTORY = ".partial-copies"
_DISCARDED = ".discarded-"


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep other programs and requests from a partial copy."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Conflict(IN_USE) from None
        yield
    finally:
        os.close(descriptor)


class PartialCopies:
    """The partial copies among the `volumes`. Each directory's mtime is its last use."""

    def __init__(self, volumes: Path) -> None:
        self._root = volumes / _DIRECTORY

    def path_of(self, name: str) -> Path:
        return self._root / name

    def directories(self) -> list[Path]:
        """Return the directories of all copies, also half-deleted ones. Blocking."""
        return matching(self._root, "*")

    def take(self, name: str, token: str, destination: Path) -> None:
        """Move away the copy that the pass with this token has completed. Blocking."""
        copy = self.path_of(name)
        with suppress(FileNotFoundError), locked(copy):
            if (copy / APPLIED).read_text() == token:
                copy.rename(destination)
                return
        raise Conflict(f"another command has changed the copy of volume {name}: move it again")

    def take_back(self, name: str, volume: Path) -> None:
        """Make the files of an unused volume a copy again, and leave it empty. Blocking."""
        self.discard(name)
        (copy := self.path_of(name)).mkdir(0o700, parents=True)
        with locked(copy):
            (copy / FILES).mkdir()
            renames.exchange(copy / FILES, volume)

    def discard(self, name: str) -> bool:
        """Delete a copy that is not in use; return whether there was one. Blocking."""
        # The rename keeps a half-deleted copy from being used with its inventory.
        discarded = self._root / f"{_DISCARDED}{os.urandom(8).hex()}"
        try:
            with locked(self.path_of(name)):
                self.path_of(name).rename(discarded)
                remove_tree(discarded)
        except FileNotFoundError:
            return False
        return True

    async def expire(self, clock: Clock) -> None:
        """Delete the copies that no move has used for long; on a full disk, all unused ones."""
        await asyncio.to_thread(self._expire, (clock.now() - PARTIAL_COPY_TIME).timestamp())

    def _expire(self, limit: float) -> None:
        for copy in self.directories():
            with suppress(FileNotFoundError):
                try:
                    with locked(copy):
                        is_old = copy.stat().st_mtime < limit or copy.name.startswith(
                            _DISCARDED
                        )
                    if is_old or exhausted_part(os.statvfs(copy)):
                        self.discard(copy.name)
                except Conflict:
                    os.utime(copy)

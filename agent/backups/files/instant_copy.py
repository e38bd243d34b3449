"""Copies a volume that is in use so that all its files are of one instant.

A database recovers from such files as after a power cut, but often not from files that were
read one after another. The writers are paused only while the last changes are copied.
"""

import asyncio
import os
import stat
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from agent.backups.databases.detection import below
from agent.backups.files.cp import copy_files
from agent.backups.files.other_files import remove
from agent.backups.files.settled_files import settled_files, stamp_at
from agent.backups.files.snapshots import view_of
from agent.disk.room_guard import room_guard
from agent.disk.tree_sizes import copy_size
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.clock import monotonic
from shoal.common.linux.background_work import Rank, ranked_program
from shoal.common.linux.disk_space import may_share_blocks
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.room import CopySize

PAUSE_SECONDS = 5.0
REHEARSALS = 3
REHEARSED_SHARE = 0.4
"""A pass without a pause must first end within this share of the limit."""
_UPDATE = ("--update", "--remove-destination", "--reflink=auto")


class InstantCopy:
    """One copy of `volume` into the empty directory `target`."""

    def __init__(self, volume: Path, target: Path) -> None:
        self._volume = volume
        self._target = target
        self._settled = set[int]()

    async def make(self, paused: Callable[[], AbstractAsyncContextManager[None]]) -> None:
        """Copy the files, or raise. No pause begins that is likely to reach its limit."""
        size = await in_watched_thread(copy_size, self._volume)
        if await asyncio.to_thread(may_share_blocks, self._target):
            size = CopySize(expected=size.expected, files=size.files)
        too_slow = "it would pause the service for too long"
        async with room_guard(self._target, "a copy of the volume", size):
            await self._prepare(Rank.BACKGROUND)
            if not await self._catches_up():
                raise FailedPrecondition(too_slow)
            try:
                async with paused(), asyncio.timeout(PAUSE_SECONDS):
                    failure = await self._update(Rank.URGENT)
            except TimeoutError as error:
                raise FailedPrecondition(too_slow) from error
        if failure:
            raise FailedPrecondition(failure)

    async def _catches_up(self) -> bool:
        for _ in range(REHEARSALS):
            if await self._prepare(Rank.URGENT) < PAUSE_SECONDS * REHEARSED_SHARE:
                return True
        return False

    async def _prepare(self, rank: Rank) -> float:
        """Make a pass without a pause. Return the seconds that a pause would have taken."""
        settled = await in_watched_thread(settled_files, self._volume, self._settled)
        began = monotonic()
        await self._update(rank)
        self._settled = settled
        return monotonic() - began

    async def _update(self, rank: Rank) -> str:
        """Copy what has changed. Return any error: files may vanish until the pause."""
        await in_watched_thread(self._remove_outdated)
        views = (*view_of(self._volume, "ro"), *view_of(self._target, "rw"))
        async with ranked_program(rank) as ranked:
            wrapper = (*ranked.launcher, *views)
            return await copy_files(self._volume, self._target, *_UPDATE, wrapper=wrapper)

    def _remove_outdated(self) -> None:
        pending = [""]
        while pending:
            copies = self._target / (path := pending.pop())
            try:
                with below(self._volume, path) as directory:
                    for copy in list(copies.iterdir()):
                        inner = os.path.join(path, copy.name)
                        if stat.S_ISDIR(copy.lstat().st_mode):
                            pending.append(inner)
                        elif not self._is_current(copy, inner, directory):
                            copy.unlink()
            except FileNotFoundError, NotADirectoryError:
                remove(copies)

    def _is_current(self, copy: Path, path: str, directory: int) -> bool:
        try:
            original = os.lstat(copy.name, dir_fd=directory)
        except FileNotFoundError:
            return False
        copied = copy.lstat()
        is_same = (original.st_size, original.st_mtime_ns) == (
            copied.st_size,
            copied.st_mtime_ns,
        )
        return is_same and stamp_at(path, original) in self._settled

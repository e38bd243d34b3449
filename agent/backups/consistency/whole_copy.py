"""Copies a whole volume as of one instant, with `cp`. It takes the place of a failed dump."""

import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.backups.consistency.instant_copy import (
    SETTLED_SECONDS,
    Pause,
    copy_instant,
    guarding_room,
)
from agent.backups.databases.detection import below
from agent.backups.files.cp import copy_files
from agent.backups.files.other_files import remove
from agent.backups.files.snapshots import view_of
from agent.backups.files.volume_walk import files_in
from agent.disk.change_times import settle, stamp_of
from agent.disk.tree_sizes import copy_size
from agent.runtime.oci.rootfs import open_inside
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.clock import monotonic
from shoal.common.linux.background_work import Rank, ranked_program

_UPDATE = ("--update", "--remove-destination", "--reflink=auto")
_MAX_FILES = 500_000
"""Bounds the memory. More files than these cannot be compared during a pause."""


class WholeCopy:
    """A `Copy` of `volume` in the empty directory `target`, without the mounts `left_out`."""

    def __init__(self, volume: Path, target: Path, left_out: Sequence[str] = ()) -> None:
        self._volume = volume
        self._target = target
        self._left_out = left_out
        self._settled = set[int]()
        self._rank = Rank.BACKGROUND

    async def make(self, pause: Pause) -> None:
        """Copy the files, or raise."""
        size = await in_watched_thread(copy_size, self._volume, self._left_out)
        async with guarding_room(self._target, "a copy of the volume", size):
            await copy_instant(self, pause)

    async def rehearse(self) -> float:
        settled = await in_watched_thread(
            _settled_files, self._volume, self._left_out, self._settled
        )
        began = monotonic()
        await self.complete()  # its errors do not count: files may vanish until the pause
        self._settled = settled
        self._rank = Rank.URGENT  # only the first pass is background work
        return monotonic() - began

    async def complete(self) -> str:
        await in_watched_thread(self._remove_outdated)
        source = view_of(self._volume, "ro", left_out=self._left_out)
        views = (*source, *view_of(self._target, "rw"))
        async with ranked_program(self._rank) as ranked:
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
        return is_same and _stamp_at(path, original) in self._settled


def _stamp_at(path: str, status: os.stat_result) -> int:
    return hash((path, stamp_of(status)))


def _settled_files(volume: Path, left_out: Sequence[str], known: set[int]) -> set[int]:
    """Return the stamps that a change is certain to alter. `known` is the previous result."""
    settled = set[int]()
    for path, status in islice(files_in(volume, left_out), _MAX_FILES):
        with suppress(OSError):  # it is copied again, and `cp` reports a lasting error
            if (stamp := _stamp_at(path, status)) in known or _settle(volume, path, status):
                settled.add(stamp)
    return settled


def _settle(volume: Path, path: str, status: os.stat_result) -> bool:
    mode = os.O_RDONLY | os.O_NONBLOCK if stat.S_ISREG(status.st_mode) else os.O_PATH
    descriptor = open_inside(volume, path, mode | os.O_NOFOLLOW)
    try:
        is_same = os.path.samestat(os.fstat(descriptor), status)
        return is_same and settle(descriptor, status, SETTLED_SECONDS)
    finally:
        os.close(descriptor)

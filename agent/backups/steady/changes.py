"""Tells rewritten files from those that are new or only grow. Blocking.

A file only grows if the bytes that it had stay the same. Hashing every file beforehand would
cost as much as a full backup, so only those that have changed recently are *watched* that way.
Of any other file, only the size is known.
"""

import heapq
import os
import stat
import threading
import time
from array import array
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec

from agent.backups.files.settled_files import files_in
from agent.backups.steady.contents import Stopped, digest_of, opened
from agent.backups.steady.open_files import OpenFiles
from agent.disk.change_times import settle
from shoal.common.linux import libc

CLOCK_LAG_NS = 20_000_000
"""The kernel stamps files with a coarse clock."""
_MAX_WATCHED = 2000
Skip = Callable[[str], bool]
"""Whether a path is saved in another way, such as a dump."""


class _Watched(msgspec.Struct, frozen=True):
    born_ns: int | None
    size: int
    digest: bytes


class Changes(msgspec.Struct, frozen=True):
    """Paths. The `unclear` files have grown, but were not watched."""

    rewritten: frozenset[str] = frozenset()
    unclear: frozenset[str] = frozenset()


class ChangeWatch:
    """The state of a volume before one read.

    Attributes:
        active: the files that have changed recently or are open for writing, as first seen.
        began_ns: no later change has an earlier ctime.
    """

    def __init__(self, volume: Path, skips: Skip, stop: threading.Event) -> None:
        self._volume = volume
        self._skips = skips
        self._stop = stop
        self._inodes, self._sizes = array("Q"), array("Q")
        self._watched: dict[int, _Watched] = {}
        self._mapped = frozenset[int]()
        self._unstamped = set[int]()
        self.active: dict[str, os.stat_result] = {}
        self.began_ns = time.time_ns() - CLOCK_LAG_NS

    def survey(self, recent_ns: int, open_files: OpenFiles) -> None:
        """Note the size of each file, and find the `active` ones."""
        newest: list[tuple[bool, int, str, os.stat_result]] = []
        for path, status in self._regular_files():
            self._inodes.append(status.st_ino)
            self._sizes.append(status.st_size)
            is_open = status.st_ino in open_files.written
            if (is_open or status.st_ctime_ns >= recent_ns) and not self._skips(path):
                keep = heapq.heappush if len(newest) < _MAX_WATCHED else heapq.heappushpop
                keep(newest, (is_open, status.st_ctime_ns, path, status))
        self.active = {path: status for _, _, path, status in newest}
        self._mapped = open_files.mapped

    def watch(self, recent_ns: int) -> None:
        """Hash the files that have changed since a time. More may be skipped than before."""
        self.active = {path: s for path, s in self.active.items() if not self._skips(path)}
        for path, status in self.active.items():
            with opened(self._volume, path, status.st_ino) as file:
                if file is not None:
                    self._watch(file, recent_ns)

    def _watch(self, file: int, recent_ns: int) -> None:
        status = os.fstat(file)
        if status.st_ino in self._mapped and not settle(file, status, 0):
            self._unstamped.add(status.st_ino)
        status = os.fstat(file)
        if status.st_ctime_ns >= recent_ns or status.st_ino in self._unstamped:
            digest = digest_of(file, status.st_size, self._stop)
            self._watched[status.st_ino] = _Watched(libc.birth_ns(file), status.st_size, digest)

    @property
    def is_quiet(self) -> bool:
        return not self._watched

    def among_active(self) -> tuple[Changes, set[str]]:
        """Return what has happened to the active files so far, and all that have changed."""
        changed = []
        for path, before in self.active.items():
            with opened(self._volume, path, before.st_ino) as file:
                if file is not None and self._may_differ(now := os.fstat(file), self.began_ns):
                    changed.append((path, now))
        return self._sort(changed), {path for path, _ in changed}

    def among_all(self, since_ns: int, was_read: Callable[[str], bool]) -> Changes:
        """Return what has happened since a time to the files that were read in place."""
        return self._sort(
            (path, status)
            for path, status in self._regular_files()
            if self._may_differ(status, since_ns) and was_read(path) and not self._skips(path)
        )

    def _regular_files(self) -> Iterator[tuple[str, os.stat_result]]:
        for path, status in files_in(self._volume):
            if self._stop.is_set():
                raise Stopped
            if stat.S_ISREG(status.st_mode):
                yield path, status

    def _may_differ(self, status: os.stat_result, since_ns: int) -> bool:
        if status.st_ino in self._mapped:  # only the first write to a page sets the ctime
            return status.st_ctime_ns >= self.began_ns or status.st_ino in self._unstamped
        return status.st_ctime_ns >= since_ns

    def _sort(self, changed: Iterable[tuple[str, os.stat_result]]) -> Changes:
        rewritten, unwatched = set[str](), list[tuple[str, os.stat_result]]()
        for path, status in changed:
            with opened(self._volume, path, status.st_ino) as file:
                if file is None:
                    continue
                born_ns, before = libc.birth_ns(file), self._watched.get(status.st_ino)
                if before is not None and before.born_ns == born_ns:
                    if not self._has_only_grown(file, before):
                        rewritten.add(path)
                # A rename, a new link or a new owner sets only the ctime.
                elif (born_ns or 0) < self.began_ns <= status.st_mtime_ns:
                    unwatched.append((path, status))
        inodes = {status.st_ino for _, status in unwatched}
        pairs = zip(self._inodes, self._sizes, strict=True) if inodes else ()
        sizes = {inode: size for inode, size in pairs if inode in inodes and size}
        known = [
            (path, s.st_size > sizes[s.st_ino]) for path, s in unwatched if s.st_ino in sizes
        ]
        rewritten.update(path for path, has_grown in known if not has_grown)
        unclear = frozenset(path for path, has_grown in known if has_grown)
        return Changes(frozenset(rewritten), unclear)

    def _has_only_grown(self, file: int, before: _Watched) -> bool:
        is_as_long = os.fstat(file).st_size >= before.size
        return is_as_long and digest_of(file, before.size, self._stop) == before.digest

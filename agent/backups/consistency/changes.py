"""Tells rewritten files from those that are new or only grow. Blocking.

A file only grows if the bytes that it had stay the same. Hashing every file beforehand would
cost as much as a full backup, so only those that have changed recently are *watched* that way.
Of any other file, only the size is known.
"""

import heapq
import os
import re
import stat
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path

import msgspec

from agent.backups.consistency.contents import Stopped, digest_of, opened
from agent.backups.consistency.moved_files import Survey
from agent.backups.consistency.open_files import OpenFiles
from agent.backups.files.volume_walk import Visit, files_in
from agent.disk.change_times import CLOCK_LAG_NS, settle
from agent.disk.file_ids import file_id
from shoal.common.linux import libc

_MAX_WATCHED = 2000
_MANIFEST = re.compile(r"MANIFEST-\d{6,}|segments_[0-9a-z]+")
"""The file that says which other files a store has. LevelDB, RocksDB and Pebble append to it,
and Lucene writes a new one at each commit. It fits only the files of the same instant, so each
change of it counts as a rewrite."""
_TANTIVY_COMMIT, _TANTIVY_FILES = "meta.json", ".managed.json"
"""Tantivy replaces the first file at each commit. The second tells it from an upload."""
Skip = Callable[[str], bool]
"""Whether a path is saved in another way, such as a dump."""
Wanted = Callable[[str, os.stat_result], bool]


class _Watched(msgspec.Struct, frozen=True):
    born_ns: int | None
    size: int
    digest: bytes


class Changes(msgspec.Struct, frozen=True):
    """Paths in the volume.

    Attributes:
        unclear: the files that have grown, but were not watched.
        unwatched: those, and the files that are new.
    """

    rewritten: frozenset[str]
    unclear: frozenset[str]
    unwatched: Mapping[str, os.stat_result]


class ChangeWatch:
    """The state of a volume before one read.

    Attributes:
        before: all files, once they are surveyed.
        active: the files that have changed recently or are open for writing, as first seen.
        began_ns: no later change has an earlier ctime.
    """

    def __init__(
        self, volume: Path, skips: Skip, stop: threading.Event, left_out: Collection[str] = ()
    ) -> None:
        self._volume = volume
        self._left_out = left_out
        self._skips = skips
        self._stop = stop
        self._watched: dict[int, _Watched] = {}
        self._mapped = frozenset[int]()
        self._unstamped = set[int]()
        self.before = Survey()
        self.active: dict[str, os.stat_result] = {}
        self.began_ns = time.time_ns() - CLOCK_LAG_NS

    def survey(self, recent_ns: int, open_files: OpenFiles, visit: Visit) -> None:
        """Note each file, and find the `active` ones. `visit` sees each regular file."""
        newest: list[tuple[bool, int, str, os.stat_result]] = []
        for path, status in self._files():
            self.before.add(path, status)
            if not stat.S_ISREG(status.st_mode):
                continue
            visit(path, status)
            is_open = status.st_ino in open_files.written
            if (is_open or status.st_ctime_ns >= recent_ns) and not self._skips(path):
                keep = heapq.heappush if len(newest) < _MAX_WATCHED else heapq.heappushpop
                keep(newest, (is_open, status.st_ctime_ns, path, status))
        self.active = {path: status for _, _, path, status in newest}
        self._mapped = open_files.mapped

    def from_now(self, files: Mapping[str, os.stat_result]) -> ChangeWatch:
        """Return a new watch, whose `active` files are the newest of these."""
        later = ChangeWatch(self._volume, self._skips, self._stop)
        newest = heapq.nlargest(_MAX_WATCHED, files, key=lambda path: files[path].st_ctime_ns)
        later.active = {path: files[path] for path in newest}
        return later

    def watch(self, recent_ns: int) -> None:
        """Hash the files that have changed since a time. More may be skipped than before."""
        self.active = {path: s for path, s in self.active.items() if not self._skips(path)}
        for path, status in self.active.items():
            with opened(self._volume, path, status) as file:
                if file is not None:
                    self._watch(file, recent_ns)

    def _watch(self, file: int, recent_ns: int) -> None:
        status = os.fstat(file)
        if status.st_ino in self._mapped and not settle(file, status, 0):
            self._unstamped.add(file_id(status))
        status = os.fstat(file)
        if status.st_ctime_ns >= recent_ns or file_id(status) in self._unstamped:
            digest = digest_of(file, status.st_size, self._stop)
            self._watched[file_id(status)] = _Watched(
                libc.birth_ns(file), status.st_size, digest
            )

    @property
    def is_quiet(self) -> bool:
        return not self._watched

    def among_active(self) -> tuple[Changes, set[str]]:
        """Return what has happened to the active files so far, and all that have changed."""
        changed = []
        for path, before in self.active.items():
            with opened(self._volume, path, before) as file:
                if file is not None and self._may_differ(now := os.fstat(file), self.began_ns):
                    changed.append((path, now))
        return self._sort(changed), {path for path, _ in changed}

    def among_all(self, since_ns: int, was_read: Wanted) -> Changes:
        """Return what has happened since a time to the files that were read in place."""
        return self._sort(
            (path, status)
            for path, status in self._files()
            if stat.S_ISREG(status.st_mode) and self._may_differ(status, since_ns)
            if was_read(path, status) and not self._skips(path)
        )

    def _files(self) -> Iterator[tuple[str, os.stat_result]]:
        for path, status in files_in(self._volume, self._left_out):
            if self._stop.is_set():
                raise Stopped
            yield path, status

    def _may_differ(self, status: os.stat_result, since_ns: int) -> bool:
        if status.st_ino in self._mapped:  # only the first write to a page sets the ctime
            return status.st_ctime_ns >= self.began_ns or file_id(status) in self._unstamped
        return status.st_ctime_ns >= since_ns

    def _sort(self, changed: Iterable[tuple[str, os.stat_result]]) -> Changes:
        rewritten = set[str]()
        unwatched: dict[str, os.stat_result] = {}
        older: dict[str, os.stat_result] = {}
        for path, status in changed:
            with opened(self._volume, path, status) as file:
                if file is None:
                    continue
                born_ns, before = libc.birth_ns(file), self._watched.get(file_id(status))
                # A rename, a new link or a new owner sets only the ctime.
                was_written = status.st_mtime_ns >= self.began_ns
                if was_written and self._is_manifest(path):
                    rewritten.add(path)
                elif before is not None and before.born_ns == born_ns:
                    if not self._has_only_grown(file, before):
                        rewritten.add(path)
                elif was_written:
                    unwatched[path] = status
                    if (born_ns or 0) < self.began_ns:
                        older[path] = status
        has_grown = self._have_grown(older)
        rewritten.update(path for path in has_grown if not has_grown[path])
        unclear = frozenset(path for path in has_grown if has_grown[path])
        unwatched = {path: s for path, s in unwatched.items() if path not in rewritten}
        return Changes(frozenset(rewritten), unclear, unwatched)

    def _is_manifest(self, path: str) -> bool:
        parent, name = os.path.split(path)
        if name == _TANTIVY_COMMIT:
            return os.path.lexists(self._volume / parent / _TANTIVY_FILES)
        return _MANIFEST.fullmatch(name) is not None

    def _have_grown(self, files: Mapping[str, os.stat_result]) -> dict[str, bool]:
        """Leave out the files that were empty or missing in the survey."""
        return {
            path: status.st_size > size
            for path, status in files.items()
            if (size := self.before.size_of(status))
        }

    def _has_only_grown(self, file: int, before: _Watched) -> bool:
        is_as_long = os.fstat(file).st_size >= before.size
        return is_as_long and digest_of(file, before.size, self._stop) == before.digest

"""Finds the files that a read has missed because they were renamed meanwhile. Blocking.

A reader misses a file that moves from a name that it has not read yet to one that it has
passed. A rename or a new link sets the ctime of the entry and of its new directory. So only
such entries, and what is below them, are *suspects*, which are looked up among the saved files.
"""

import os
import re
import stat
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from agent.backups.consistency.contents import Stopped
from agent.backups.consistency.number_table import NumberTable
from agent.backups.databases.detection import below
from agent.disk.change_times import CLOCK_LAG_NS
from agent.disk.file_ids import file_id
from shoal.common.linux import libc

_WALKS, _FULL_WALKS = 8, 2
"""A walk can miss a moving file too, so it is repeated while directories change under it. The
later walks read only the directories that have changed."""
_MAX_DIRECTORIES, _MAX_MISSED, _MAX_ARRIVALS = 2000, 100, 100_000
_NOT_UTF8 = re.compile("[\udc80-\udcff]")
_EPOCH, _MICROSECOND = datetime.fromtimestamp(0, UTC), timedelta(microseconds=1)
_MAX_MICROSECONDS = 2**62


def _key(path: str) -> int:
    """Hash a path as restic lists it, with U+FFFD for each byte that is not UTF-8."""
    return hash(path if path.isascii() else _NOT_UTF8.sub("\ufffd", path))


def _file_key(status: os.stat_result) -> int:
    """Like `file_id`, but within the 64 bits of a `NumberTable`."""
    return hash((status.st_dev, status.st_ino))


def _microseconds(nanoseconds: int) -> int:
    return max(-_MAX_MICROSECONDS, min(nanoseconds // 1000, _MAX_MICROSECONDS))


class Survey:
    """The files of a volume before a read, by device and inode."""

    def __init__(self) -> None:
        self._files = NumberTable(3)

    def add(self, path: str, status: os.stat_result) -> None:
        modified = _microseconds(status.st_mtime_ns)
        self._files.add(_file_key(status), _key(path), modified, status.st_size)

    def size_of(self, status: os.stat_result) -> int:
        """Return 0 for a file that was missing."""
        return next((size for _, _, size in self._files.rows_of(_file_key(status))), 0)

    def names_of(self, status: os.stat_result) -> dict[int, int]:
        """Return the mtime that the file had, by the key of each of its paths."""
        return {key: modified for key, modified, _ in self._files.rows_of(_file_key(status))}

    def names(self) -> Iterator[tuple[int, int]]:
        return ((key, modified) for key, modified, _ in self._files)


class SavedFiles:
    """The files that a reader has saved, by their paths in the volume."""

    def __init__(self) -> None:
        self._times = NumberTable(1)

    def add(self, path: str, modified: datetime) -> None:
        self._times.add(_key(path), (modified - _EPOCH) // _MICROSECOND)

    def times_at(self, key: int) -> list[int]:
        return [modified for (modified,) in self._times.rows_of(key)]


class _Directory(NamedTuple):
    """`shown_as` is its path for the reader. It `may_have_moved`, alone or with a parent."""

    path: str
    shown_as: str
    may_have_moved: bool = False


class _Suspect(NamedTuple):
    path: str
    shown_as: str
    status: os.stat_result


class MovedFiles:
    """Examines a volume after a read that began at `began_ns`.

    Args:
        shown: by `file_id`, the paths of the entries that the reader's view has held in place.
    """

    def __init__(
        self,
        volume: Path,
        survey: Survey,
        began_ns: int,
        shown: Mapping[int, str],
        stop: threading.Event,
    ) -> None:
        self._volume = volume
        self._survey = survey
        self._began_ns = began_ns
        self._shown = shown
        self._stop = stop
        self._changed: dict[_Directory, int] = {}
        self._is_overtaken = False

    def has_suspects(self) -> bool:
        return any(map(self._is_old, self._suspects()))

    def missing_from(self, saved: SavedFiles, skips: Callable[[str], bool]) -> set[str]:
        """Return some of the files that have existed all the time, and were not saved."""
        missed = set[str]()
        arrivals: dict[tuple[int, int], str] = {}
        for file in self._suspects():
            names = self._survey.names_of(file.status)
            if skips(file.path):
                continue
            if not self._is_saved(file, names, saved):
                if len(missed) < _MAX_MISSED and self._is_old(file):
                    missed.add(file.path)
            elif _key(file.path) not in names and file_id(file.status) not in self._shown:
                modified = _microseconds(file.status.st_mtime_ns)
                if len(arrivals) < _MAX_ARRIVALS and self._is_old(file):
                    arrivals[_key(file.path), modified] = file.path
        # If a file has taken the name of one with the same mtime, either may have been saved.
        names_before = self._survey.names() if arrivals else ()
        return missed | {arrivals[name] for name in names_before if name in arrivals}

    def changed_directories(self) -> list[str]:
        """Return those in which entries have come or gone, the smallest first."""
        by_size = sorted(self._changed, key=self._changed.__getitem__)
        return list(dict.fromkeys(directory.path for directory in by_size))

    def _is_saved(self, file: _Suspect, names: Mapping[int, int], saved: SavedFiles) -> bool:
        """The mtime tells the file from another that had the same name, such as a later log."""
        key = _key(file.path)
        if key in names and saved.times_at(key):
            return True
        times = (*names.values(), _microseconds(file.status.st_mtime_ns))
        return any(
            min(times) <= modified <= max(times)
            for name in {*names, key, _key(file.shown_as)}
            for modified in saved.times_at(name)
        )

    def _is_old(self, file: _Suspect) -> bool:
        """Whether a file is older than the read. A new one may have a deleted file's inode."""
        if file.status.st_ctime_ns < self._began_ns:
            return True
        modified_ns = file.status.st_mtime_ns
        parent, name = os.path.split(file.path)
        with suppress(FileNotFoundError, NotADirectoryError), below(self._volume, parent) as at:
            held = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=at)
            try:
                if os.path.samestat(os.fstat(held), file.status):
                    born_ns = libc.birth_ns(held)
                    return (born_ns or modified_ns) < self._began_ns
            finally:
                os.close(held)
        # It has moved again. If this does not recognize it, the next walk finds it.
        times = self._survey.names_of(file.status).values()
        return modified_ns < self._began_ns and _microseconds(modified_ns) in times

    def _suspects(self) -> Iterator[_Suspect]:
        for number in range(_WALKS):
            is_full = number < _FULL_WALKS
            self._is_overtaken = False
            yield from self._walk(
                [_Directory("", "")] if is_full else [*self._changed], is_full
            )
            if not self._is_overtaken:
                return

    def _walk(self, tops: Sequence[_Directory], is_full: bool) -> Iterator[_Suspect]:
        walk_began_ns = time.time_ns() - CLOCK_LAG_NS
        pending, known = list(tops), set(tops)
        while pending:
            directory = pending.pop()
            try:
                with below(self._volume, directory.path) as at:
                    for found in self._entries(directory, at):
                        if isinstance(found, _Suspect):
                            yield found
                        elif (is_full or found.may_have_moved) and found not in known:
                            pending.append(found)
                    self._is_overtaken |= os.fstat(at).st_ctime_ns >= walk_began_ns
            except FileNotFoundError, NotADirectoryError:
                self._is_overtaken = True

    def _entries(self, directory: _Directory, at: int) -> Iterator[_Suspect | _Directory]:
        """Yield a directory's subdirectories and its suspects. No reader saves a socket."""
        has_changed, count = os.fstat(at).st_ctime_ns >= self._began_ns, 0
        with os.scandir(at) as entries:
            for entry in entries:
                if self._stop.is_set():
                    raise Stopped
                count += 1
                is_directory = entry.is_dir(follow_symlinks=False)
                if not (is_directory or has_changed or directory.may_have_moved):
                    continue
                try:
                    status = entry.stat(follow_symlinks=False)
                except FileNotFoundError:
                    continue
                path = os.path.join(directory.path, entry.name)
                shown_as = self._shown.get(file_id(status))
                shown_as = shown_as or os.path.join(directory.shown_as, entry.name)
                may_have_moved = directory.may_have_moved or (
                    has_changed and status.st_ctime_ns >= self._began_ns
                )
                if is_directory:
                    yield _Directory(path, shown_as, may_have_moved)
                elif may_have_moved and not stat.S_ISSOCK(status.st_mode):
                    yield _Suspect(path, shown_as, status)
        if has_changed and len(self._changed) < _MAX_DIRECTORIES:
            self._changed[directory] = count

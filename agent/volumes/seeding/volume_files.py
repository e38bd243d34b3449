"""Reads a volume that containers may change at any moment. Blocking.

Every access goes through a descriptor of the parent directory, opened without following
symlinks, so no path can escape the volume.
"""

import errno
import os
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from agent.runtime.oci import rootfs
from agent.volumes.progress import Progress
from agent.volumes.seeding.entries import (
    ROOT,
    Entries,
    Entry,
    Kind,
    child_of,
    is_directory,
    same_content,
    with_parents,
)
from agent.volumes.seeding.record import Record
from agent.volumes.seeding.seed_files import entry_of, link_digest, read_content
from shoal.model.apps.files.sent_files import SNIFFED_BYTES, is_text
from shoal.model.volumes.database_files import MARKER_NAMES, main_file, with_journals

MAX_VERIFIED_BYTES = 256 << 20
"""Untracked bytes that a scan rehashes, as after `chown -R`; the rest count as written."""
PATH_CHANGED = frozenset(
    {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EEXIST, errno.ENOTEMPTY, errno.EISDIR}
)
"""Errors that mean that the app has replaced a path."""
_MAX_NAME = 255
_SECOND = 1_000_000_000
_CLOCK_TICK = 20_000_000


@contextmanager
def closing_descriptor(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def open_directory(root: Path, path: str) -> Iterator[int]:
    flags = os.O_RDONLY | os.O_DIRECTORY
    with closing_descriptor(rootfs.open_without_symlinks(root, path or ".", flags)) as opened:
        yield opened


@contextmanager
def open_entry(directory: int, name: str) -> Iterator[int]:
    """Open an entry with O_PATH; a real open could block or activate a device."""
    flags = os.O_PATH | os.O_NOFOLLOW
    with closing_descriptor(os.open(name or ".", flags, dir_fd=directory)) as held:
        yield held


def reopen(held: int, flags: int) -> int:
    return os.open(f"/proc/self/fd/{held}", flags | os.O_NONBLOCK)


def is_text_file(held: int) -> bool:
    """Whether an open O_PATH entry is a regular file with text."""
    if entry_of(os.fstat(held)).kind is not Kind.FILE:
        return False
    with closing_descriptor(reopen(held, os.O_RDONLY)) as file:
        return is_text(os.read(file, SNIFFED_BYTES))


def stamp_of(status: os.stat_result, *, is_private: bool = False) -> tuple[int, int] | None:
    """Return (inode, ctime) to detect changes; None if the ctime is too recent.

    `is_private`: no container can reach the file for at least a clock tick.
    """
    is_coarse = status.st_ctime_ns % _SECOND == 0
    if is_coarse:
        tick = 2 * _SECOND
    elif is_private:
        tick = 0
    else:
        tick = _CLOCK_TICK
    is_settled = status.st_ctime_ns + tick <= time.time_ns()
    return (status.st_ino, status.st_ctime_ns) if is_settled else None


def inspect(
    held: int, expected: Iterable[Entry | None], progress: Progress, *, may_read: bool = True
) -> Entry:
    """Describe an open O_PATH entry; hash a file only if it may match `expected`."""
    status = os.fstat(held)
    entry, stamp = entry_of(status), stamp_of(status)
    if entry.kind is Kind.SYMLINK:
        return replace(entry, digest=link_digest(os.readlink("", dir_fd=held)))
    if entry.kind is not Kind.FILE:
        return entry
    candidates = [e for e in expected if e and e.kind is Kind.FILE and e.size == entry.size]
    for candidate in candidates:
        if (known := _as_stamped(status, candidate)) is not None:
            return known
    if entry.size and not (candidates and may_read):
        return entry
    with closing_descriptor(reopen(held, os.O_RDONLY)) as file:
        return replace(entry, digest=read_content(file, progress), stamp=stamp)


def _as_stamped(status: os.stat_result, expected: Entry) -> Entry | None:
    """Describe a file that has not changed since the digest of `expected` was verified."""
    if expected.stamp != (status.st_ino, status.st_ctime_ns):
        return None
    entry = entry_of(status)
    if not (entry.kind is expected.kind is Kind.FILE and entry.size == expected.size):
        return None
    return replace(entry, digest=expected.digest, stamp=expected.stamp)


def scan(root: Path, record: Record, seed: Entries, progress: Progress) -> dict[str, Entry]:
    """Return the entries needed to plan a seeding, without scanning all app files.

    The scan covers the paths in the record and the seed. In each of their directories it also
    covers database marker files, and one unknown entry if there is any.
    """
    return _Scan(root, record, seed, progress).run()


def _is_possible(name: str) -> bool:
    return len(os.fsencode(name)) <= _MAX_NAME


class _Scan:
    def __init__(self, root: Path, record: Record, seed: Entries, progress: Progress) -> None:
        self._root, self._record, self._seed, self._progress = root, record, seed, progress
        self._budget = MAX_VERIFIED_BYTES
        self._found: dict[str, Entry] = {}
        is_written = record.summary.is_written
        seeded = (p for p, entry in record.files.items() if entry.is_tracked or not is_written)
        self._names = defaultdict[str, set[str]](set)
        for path in (*seeded, *seed, *record.pending, *record.summary.mount_points):
            for ancestor in with_parents(path):
                parent, _, name = ancestor.rpartition("/")
                if ancestor == ROOT or name in self._names[parent]:
                    break
                self._names[parent].add(name)

    def run(self) -> dict[str, Entry]:
        self._found[ROOT] = entry_of(self._root.stat())
        pending = [ROOT]
        while pending:
            path = pending.pop()
            try:
                with open_directory(self._root, path) as directory:
                    self._read_directory(path, directory)
            except OSError as error:
                if error.errno not in PATH_CHANGED or path == ROOT:
                    raise
                del self._found[path]
            children = (child_of(path, name) for name in self._names[path])
            pending += (child for child in children if is_directory(self._found.get(child)))
        return self._found

    def _read_directory(self, path: str, directory: int) -> None:
        known = self._names[path]
        with os.scandir(directory) as entries:
            other = next((entry.name for entry in entries if entry.name not in known), None)
        for name in known:
            if _is_possible(name):
                self._read_entry(child_of(path, name), directory, name)
        if other is None:
            return
        changing = (name for name in known if self._may_change(child_of(path, name)))
        journals = {journal for name in changing for journal in with_journals(name)}
        for name in {other, *MARKER_NAMES, *journals} - known:
            with suppress(FileNotFoundError):
                if _is_possible(name):
                    status = os.lstat(name, dir_fd=directory)
                    self._found[child_of(path, name)] = entry_of(status)

    def _may_change(self, path: str) -> bool:
        seeded, entry = self._record.files.get(path), self._seed.get(path)
        is_same = same_content(seeded, entry) and path not in self._record.pending
        return not is_same or main_file(path) != path

    def _read_entry(self, path: str, directory: int, name: str) -> None:
        self._progress.advance(files=1)
        seeded, entry = self._record.files.get(path), self._seed.get(path)
        if seeded is not None and seeded.stamp is not None:
            try:
                known = _as_stamped(os.lstat(name, dir_fd=directory), seeded)
            except FileNotFoundError:
                return
            if known is not None:
                self._found[path] = known
                return
        is_data = seeded is not None and not seeded.is_tracked and entry is None
        may_read = seeded is None or not is_data or seeded.size <= self._budget
        expected = (seeded, self._record.pending.get(path), entry)
        read_before = self._progress.size
        with suppress(FileNotFoundError), open_entry(directory, name) as held:
            self._found[path] = inspect(held, expected, self._progress, may_read=may_read)
        if is_data:
            self._budget -= self._progress.size - read_before

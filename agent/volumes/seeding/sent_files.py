"""Lists the files that seeds have put into a written volume, for the client. Blocking."""

import os
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from itertools import islice
from pathlib import Path

from msgspec.structs import replace

from agent.volumes.progress import Progress
from agent.volumes.seeding.entries import (
    ROOT,
    Entry,
    Kind,
    child_of,
    parent_of,
    same_content,
    with_parents,
)
from agent.volumes.seeding.record import Record
from agent.volumes.seeding.seed_files import entry_of
from agent.volumes.seeding.volume_files import (
    MAX_VERIFIED_BYTES,
    PATH_CHANGED,
    inspect,
    is_text_file,
    open_directory,
    open_entry,
)
from shoal.model.apps.files.sent_files import (
    SMALL_FILE_BYTES,
    SentFile,
    SentFiles,
    group_of,
    is_settings,
)
from shoal.model.volumes.database_files import Databases

MAX_LISTED_FILES = 20_000
_MAX_FOREIGN_NAMES = 1000
_MAX_SEARCHED_DIRECTORIES, _MAX_CREATED_FILES = 50, 200


def untracked_files(record: Record) -> tuple[str, ...]:
    """Return the uppermost of the seeded files that Git does not track."""
    paths = (
        path
        for path, entry in record.files.items()
        if not entry.is_tracked and entry.kind is not Kind.DIRECTORY and path.isprintable()
    )
    return tuple(nsmallest(MAX_LISTED_FILES, paths, lambda path: (path.count("/"), path)))


class SentListing:
    """Compares the files in a record with the volume at `root`.

    Attributes:
        verified: the record's entries with newer stamps, which spare the next listing a read.
    """

    def __init__(self, root: Path, record: Record, progress: Progress) -> None:
        self.verified: dict[str, Entry] = {}
        self._root, self._record, self._progress = root, record, progress
        self._limit = progress.size + MAX_VERIFIED_BYTES
        self._found: set[str] = set()
        self._foreign: set[str] = set()
        self._crowded: set[str] = set()

    def run(self) -> SentFiles:
        paths = self._without_databases(filter(self._is_listed, self._record.files))
        paths.sort(key=lambda path: (path.count("/"), path))
        by_directory = defaultdict[str, set[str]](set)
        for path in paths[:MAX_LISTED_FILES]:
            by_directory[parent_of(path)].add(path)
        for directory in {above for path in by_directory for above in with_parents(path)}:
            self._list(directory, by_directory.get(directory, set()))
        files = tuple(map(self._compare, self._without_databases(paths[:MAX_LISTED_FILES])))
        changed = (file.path for file in files if file.is_changed)
        created = tuple(map(self._compare, self._created_settings()))
        databases = Databases({*self._record.files, *self._found}, is_cautious=True)
        return SentFiles(
            files=tuple(self._marked(file, databases) for file in files),
            created=tuple(self._marked(file, databases) for file in created),
            matched=self._record.summary.matched,
            app_groups=frozenset(map(group_of, (*changed, *self._foreign))),
            crowded=frozenset(self._crowded),
            is_partial=len(paths) > MAX_LISTED_FILES,
        )

    def _is_listed(self, path: str) -> bool:
        entry = self._record.files[path]
        is_mount_point = path in self._record.summary.mount_points and entry.is_tracked
        if entry.kind is Kind.FILE and not entry.size and is_mount_point:
            return False
        return entry.kind in (Kind.FILE, Kind.SYMLINK) and path.isprintable()

    def _without_databases(self, paths: Iterable[str]) -> list[str]:
        files = self._record.files
        databases = Databases({*files, *self._found}, is_cautious=True)
        return [p for p in paths if files[p].is_tracked or databases.containing(p) is None]

    def _list(self, path: str, listed: set[str]) -> None:
        limit = len(listed) + _MAX_FOREIGN_NAMES
        entries = self._entries(path, limit)
        self._foreign.update(
            name
            for name, is_directory in entries
            if not is_directory and name not in listed and name.isprintable()
        )
        if len(entries) == limit:
            self._crowded.add(path)

    def _created_settings(self) -> list[str]:
        """Return the app's own files that the project may have begun to track."""
        skipped = self._record.summary.left_out
        for directory in {above for path in skipped for above in with_parents(parent_of(path))}:
            self._entries(directory, _MAX_FOREIGN_NAMES)  # for the signs of a database
        paths = dict.fromkeys((*skipped, *filter(is_settings, self._upper_files())))
        own = (p for p in paths if p in self._found and p not in self._record.files)
        return list(islice(filter(str.isprintable, own), _MAX_CREATED_FILES))

    def _upper_files(self) -> Iterator[str]:
        waiting = deque([ROOT])
        for _ in range(_MAX_SEARCHED_DIRECTORIES):
            entries = self._entries(waiting.popleft(), _MAX_FOREIGN_NAMES) if waiting else []
            waiting += (path for path, is_directory in entries if is_directory)
            yield from (path for path, is_directory in entries if not is_directory)

    def _marked(self, file: SentFile, databases: Databases) -> SentFile:
        """Tell whether the project's file can replace the app's version."""
        if not file.is_changed or databases.owns(file.path):
            return file
        parent, _, name = file.path.rpartition("/")
        try:
            with open_directory(self._root, parent) as above:
                try:
                    with open_entry(above, name) as held:
                        return replace(file, is_replaceable=is_text_file(held))
                except FileNotFoundError:
                    return replace(file, is_replaceable=True, is_deleted=True)
        except OSError as error:
            if error.errno not in PATH_CHANGED:
                raise
            return file

    def _entries(self, path: str, limit: int) -> list[tuple[str, bool]]:
        """Return the paths in a directory, and whether each is a directory."""
        try:
            with open_directory(self._root, path) as directory, os.scandir(directory) as found:
                entries = [
                    (child_of(path, entry.name), entry.is_dir(follow_symlinks=False))
                    for entry in islice(found, limit)
                ]
        except OSError as error:
            if error.errno not in PATH_CHANGED:
                raise
            return []
        self._found.update(name for name, _ in entries)
        return entries

    def _compare(self, path: str) -> SentFile:
        self._progress.advance(files=1)
        seeded = self._record.files.get(path, Entry(Kind.FILE))
        present, modified = self._read(path, seeded)
        is_changed = path not in self._record.files or not same_content(seeded, present)
        if present is not None and not is_changed and present.stamp != seeded.stamp:
            self.verified[path] = replace(seeded, stamp=present.stamp)
        return SentFile(
            path=path,
            digest=seeded.digest.hex(),
            size=seeded.size,
            modified=modified,
            is_tracked=seeded.is_tracked,
            is_changed=is_changed,
            present=present.digest.hex() if present is not None and is_changed else "",
        )

    def _read(self, path: str, seeded: Entry) -> tuple[Entry | None, int]:
        """Return the file in the volume and its modification time."""
        parent, _, name = path.rpartition("/")
        try:
            with open_directory(self._root, parent) as above, open_entry(above, name) as held:
                status = os.fstat(held)
                small = entry_of(status) if status.st_size <= SMALL_FILE_BYTES else None
                may_read = self._progress.size + status.st_size <= self._limit
                present = inspect(held, (seeded, small), self._progress, may_read=may_read)
        except OSError as error:
            if error.errno not in PATH_CHANGED:
                raise
            return None, 0
        return present, int(status.st_mtime)

"""Lists the files of a bind without reading them. Blocking."""

import os
import posixpath
import stat
import threading
from collections.abc import Collection, Iterable
from itertools import islice
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from shoal.cli.binds.edits import Comparison, Edits, left_edits, settings_among
from shoal.cli.binds.entries import Entry, Source, directories_above, entry_of
from shoal.cli.compose.checkout import check_readable
from shoal.cli.compose.git_facts import has_history, tracked_files
from shoal.cli.compose.git_program import GitUnanswered
from shoal.cli.compose.relative_binds import leaves_project, real_source
from shoal.cli.compose.secret_names import holds_credentials
from shoal.model.apps.files.project_binds import (
    MAX_CONTENT_BYTES,
    MAX_KEPT_UNTRACKED_BYTES,
    MAX_NOT_IN_GIT,
    BindRoot,
    PathKind,
)
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import first_names
from shoal.model.volumes.database_files import Databases

MAX_ENTRIES = 2_000_000
_MAX_DEPTH = 198
_LITTER = (".DS_Store", "Thumbs.db", ".pyc", ".swp", "~")
_MAX_COUNTED = 20_000
"""Maximum number of entries visited to measure the skipped files."""
_PLACEHOLDER_DIRECTORY, _PLACEHOLDER_FILE = stat.S_IFDIR | 0o755, stat.S_IFREG | 0o644


class LeftOut(Struct, kw_only=True):
    """Untracked files that are not uploaded, because the app has written to the volume.

    Attributes:
        names: the top-level paths, or the only such file below one.
        is_complete: every file was counted.
        counted: the names of the counted files.
        seen: those, and the other entries of the visited directories.
    """

    names: list[str] = []
    files: int = 0
    size: int = 0
    is_complete: bool = True
    counted: list[str] = []
    seen: set[str] = set()


class Scan(Struct, kw_only=True):
    """The contents of a bind mount's source. Directories precede their contents.

    Attributes:
        is_review: untracked files are left out, because they may be production's. Without a
            repository, a read-only bind still gets all but env files and keys.
        git_files: the files that Git tracks; None without a repository.
        is_followed: as in `LocalBind`. `git_files` then has all those files.
        is_data_only: the app has written to the volume, and Git has never tracked a file here.
            Only `edits` are uploaded, since an empty file list would restart the service, or
            delete the last deploy's files if this copy of the project lacks `.git`.
        tracked: entries that Git tracks; for a read-only bind, all entries.
        untracked: the other entries to upload; empty if they are in `left_out`.
        edits: how the folder differs from what a written volume has got earlier.
        special: sockets, FIFOs and devices, which are skipped.
        repositories: entries named `.git`, which are skipped.
    """

    root: BindRoot
    source: Source
    kind: PathKind
    is_review: bool = False
    git_files: frozenset[str] | None = None
    is_followed: bool = False
    is_data_only: bool = False
    tracked: list[Entry] = []
    untracked: list[Entry] = []
    left_out: LeftOut
    edits: Edits = field(default_factory=Edits)
    special: list[str] = []
    repositories: list[str] = []

    @property
    def not_in_git(self) -> tuple[str, ...]:
        """As in `LocalBind`."""
        if self.root.volume or self.git_files is None:
            return ()
        names = (
            entry.name
            for entry in self.tracked
            if not (entry.is_directory or entry.is_placeholder or entry.name in self.git_files)
            if entry.name.isprintable() and not entry.name.endswith(_LITTER)
        )
        return tuple(islice(filter(None, names), MAX_NOT_IN_GIT))


def scan_root(
    project: Path, root: BindRoot, stop: threading.Event, *, is_review: bool = False
) -> Scan:
    """List the files of a bind root. Setting `stop` leaves the result incomplete.

    Raises:
        ClusterError: something is unreadable or too large, a symlink leaves the project, or
            an edit cannot be sent.
    """
    source = Source(label=root.path, path=real_source(project, root.path))
    check_readable(source.path, root.path)
    if leaves_project(project, root.path):
        raise InvalidArgument(
            f"{root.path} points outside the project through a symlink, to {source.path}. In"
            f" the Compose file, write {_as_source(project, source.path)} to copy those"
            " files, or an absolute path to mount a directory of the node"
        )
    scan = Scan(
        root=root, source=source, kind=_kind(source), is_review=is_review, left_out=LeftOut()
    )
    if scan.kind is not PathKind.MISSING:
        scan.git_files = _git_files(project, scan)
    if root.is_written and not scan.git_files:
        scan.is_data_only = not has_history(project.resolve(), source.path)
    has_edits = root.is_written and scan.kind is not PathKind.MISSING and not is_review
    if has_edits and root.follows and scan.kind is PathKind.DIRECTORY:
        _follow(scan, stop)
    elif has_edits and root.sent:
        _compare(scan, stop)
    _Walk(scan, stop).run()
    if has_edits:
        _note_left_edits(scan)
    if root.untracked and scan.kind is PathKind.DIRECTORY:
        present = {entry.name for entry in (*scan.tracked, *scan.untracked)}
        scan.edits.missing = set(root.untracked) - present
        scan.edits.has_others = not present.isdisjoint(root.untracked)
    if sum(e.size for e in scan.untracked) > MAX_KEPT_UNTRACKED_BYTES:
        scan.edits.entries = settings_among(source, scan.untracked)
    return scan


def _compare(scan: Scan, stop: threading.Event) -> None:
    source = scan.source
    comparison = Comparison(source, scan.root, scan.git_files, keeps_tracked=scan.is_data_only)
    scan.edits = comparison.run(stop)
    if unsendable := sorted(map(source.label_of, scan.edits.unsendable)):
        raise FailedPrecondition(
            f"cannot deploy the edit of {first_names(unsendable, 3)}: this folder has no Git"
            " repository, and lacks other files that Git tracked. Deploy from a clone of the"
            " repository, or from a complete copy"
        )
    if scan.edits.tracked:
        scan.git_files, scan.is_data_only = frozenset(scan.edits.tracked), False


def _follow(scan: Scan, stop: threading.Event) -> None:
    """Send all files but those of databases as if Git tracked them, from the first edit on.

    Until then the services keep their seed, so that the app's first write restarts nothing.
    """
    root, in_git = scan.root, scan.git_files or frozenset()
    whole = Scan(
        root=replace(root, is_written=False),
        source=scan.source,
        kind=scan.kind,
        left_out=LeftOut(),
    )
    _Walk(whole, stop).run()
    present = {entry.name for entry in whole.untracked if not entry.is_directory}
    sent = {file.path for copy in root.sent for file in copy.files}
    names = _outside_databases(present, present | sent) | (present & sent) | in_git
    edits = Comparison(scan.source, root, scan.git_files, keeps_tracked=False).run(stop)
    edits.is_compared = bool(root.sent)
    new = {name for name in names - sent - in_git if not name.endswith(_LITTER)}
    if root.has_followed or new or edits.replaced or edits.removed or edits.replacements:
        scan.git_files, scan.is_data_only, scan.is_followed = frozenset(names), False, True
        edits.missing, edits.has_others = edits.removed, not sent.isdisjoint(present)
    scan.edits = replace(edits, entries=[], replaced=set(), added=set(), removed=set())


def _outside_databases(names: Iterable[str], known: Collection[str]) -> set[str]:
    databases = Databases(known, is_cautious=True)
    return {name for name in names if not databases.owns(name)}


def _note_left_edits(scan: Scan) -> None:
    """Tell the owner's edits from the other files that a written volume does not get."""
    edits, left_out = scan.edits, scan.left_out
    files = [file for copy in scan.root.sent for file in copy.files]
    sent = {file.path for file in files}
    new = (name for name in left_out.counted if name not in sent and not name.endswith(_LITTER))
    unsent = _outside_databases(filter(str.isprintable, new), left_out.seen | sent)
    edits.unsent = left_edits(scan.source, unsent | edits.conflicts)
    edits.undeleted = left_edits(scan.source, edits.removed)
    untracked = {file.path for file in files if not (file.is_tracked or file.is_changed)}
    edits.may_be_clone = scan.git_files is not None and untracked <= edits.removed


def _git_files(project: Path, scan: Scan) -> frozenset[str] | None:
    try:
        return tracked_files(project.resolve(), scan.source.path)
    except GitUnanswered as error:
        if not (scan.root.volume or scan.is_review):
            return None  # a read-only bind gets all files, whichever of them Git tracks
        raise GitUnanswered(
            f"cannot tell which files of {scan.root.path} Git tracks: {error}"
        ) from error


def check_subpath(project: Path, root: BindRoot, source: str) -> None:
    """Reject a bind nested in a volume if it uses an escaping or absolute symlink."""
    top, path = (Path(os.path.normpath(project / name)) for name in (root.path, source))
    if not root.volume or top not in path.parents:
        return
    if any(path.is_relative_to(top / name) for name in root.excluded):
        return
    links = [step for step in (path, *path.parents) if top in step.parents]
    real = real_source(project, source)
    if not real.is_relative_to(real_source(project, root.path)) or any(
        os.path.islink(link) and link.readlink().is_absolute() for link in links
    ):
        raise InvalidArgument(
            f"{source} is part of the volume for {root.path}, but a symlink there points to"
            f" {real}. In the Compose file, write {_as_source(project, real)} instead"
        )


def _as_source(project: Path, real: Path) -> str:
    relative = os.path.relpath(real, project.resolve())
    return relative if relative.partition("/")[0] in (".", "..") else f"./{relative}"


def check_unchanged(scan: Scan, stop: threading.Event) -> None:
    """Rescan a bind's source, and raise if any file changed since `scan`."""
    again = replace(
        scan, tracked=[], untracked=[], left_out=LeftOut(), special=[], repositories=[]
    )
    _Walk(again, stop).run()
    for before, after in ((scan.tracked, again.tracked), (scan.untracked, again.untracked)):
        if before != after:
            differing = _comparable(before) ^ _comparable(after)
            if differing:
                raise scan.source.changed(max(entry.name for entry in differing))


def _comparable(entries: Iterable[Entry]) -> set[Entry]:
    """Drop inode numbers, and directory timestamps, which skipped files alter."""
    return {
        replace(entry, number=0, mtime_ns=0, ctime_ns=0)
        if entry.is_directory
        else replace(entry, number=0)
        for entry in entries
    }


def _kind(source: Source) -> PathKind:
    try:
        mode = source.path.lstat().st_mode
    except FileNotFoundError:
        return PathKind.MISSING
    except OSError as error:
        raise source.unreadable("", error) from error
    if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
        raise InvalidArgument(
            f"{source.label} is not a file or directory, so it cannot be copied to a node:"
            " for a socket or a device, give its absolute path on the node"
        )
    return PathKind.DIRECTORY if stat.S_ISDIR(mode) else PathKind.FILE


class _Walk:
    """Walks a bind's source and fills in a `Scan`."""

    def __init__(self, scan: Scan, stop: threading.Event) -> None:
        self._scan = scan
        self._source = scan.source
        self._stop = stop
        self._size = self._entries = self._counted = 0
        self._files = scan.git_files or frozenset()
        self._excluded = {posixpath.normpath(name) for name in scan.root.excluded}
        self._above_files = directories_above(self._files)
        self._above_mounts = directories_above(self._excluded)
        compared = scan.edits.compared
        if scan.kind is PathKind.FILE and compared:
            compared = {""}
        self._compared = set(map(scan.source.path_of, compared))
        self._pending: list[Entry] = []  # tracked directories not yet added to `untracked`

    def run(self) -> None:
        if self._scan.kind is not PathKind.MISSING:
            self._visit("")
        elif not self._scan.root.volume:  # a read-only bind shows an empty directory
            self._descend(Entry(name="", mode=_PLACEHOLDER_DIRECTORY, is_placeholder=True))
        if self._scan.root.volume and self._scan.kind is PathKind.FILE:
            self._wrap_file()

    def _wrap_file(self) -> None:
        """Add the root directory that a single-file volume needs."""
        directory = Entry(name=".", mode=_PLACEHOLDER_DIRECTORY, is_placeholder=True)
        self._scan.tracked.insert(0, directory)
        if self._scan.untracked:
            self._scan.untracked.insert(0, directory)

    def _visit(self, name: str) -> None:
        if name in self._excluded:
            self._add_mount_point(name)
            return
        if name in self._above_mounts and not os.path.lexists(self._source.path_of(name)):
            self._descend(Entry(name=name, mode=_PLACEHOLDER_DIRECTORY, is_placeholder=True))
            return
        if (self._scan.root.is_written or self._scan.is_review) and self._is_withheld(name):
            self._leave_out(name)
            return
        try:
            found = os.lstat(path := self._source.path_of(name))
            link = os.readlink(path) if stat.S_ISLNK(found.st_mode) else ""
        except OSError as error:
            raise self._source.failure(name, error) from error
        entry = entry_of(name, found, link)
        if link or stat.S_ISREG(entry.mode):
            self._add(entry, is_tracked=name in self._files or not self._scan.root.volume)
        elif entry.is_directory:
            self._descend(entry)
        else:
            self._scan.special.append(name)

    def _is_withheld(self, name: str) -> bool:
        may_be_tracked = name in self._files or self._is_tracked_directory(name)
        if self._scan.root.is_written and not may_be_tracked:
            return True
        if not (self._scan.is_review and name) or name in self._above_mounts:
            return False
        if self._scan.git_files is None and not self._scan.root.volume:
            return holds_credentials(Path(self._source.path_of(name)))
        return name not in self._files and name not in self._above_files

    def _is_tracked_directory(self, name: str) -> bool:
        is_above = name in self._above_files or name in self._above_mounts
        return is_above or not name or not self._scan.root.volume

    def _descend(self, directory: Entry) -> None:
        if directory.name.count("/") >= _MAX_DEPTH:
            raise InvalidArgument(
                f"{self._source.label} has more than {_MAX_DEPTH} levels of directories"
            )
        self._add(directory, is_tracked=self._is_tracked_directory(directory.name))
        prefix = f"{directory.name}/" if directory.name else ""
        for child in self._children(directory):
            if self._stop.is_set():
                return
            if child == ".git":
                self._scan.repositories.append(prefix + child)
            else:
                self._visit(prefix + child)
        if self._pending and self._pending[-1] is directory:
            self._pending.pop()

    def _children(self, directory: Entry) -> list[str]:
        parent = directory.name
        names: set[str] = set()
        if parent in self._above_mounts:
            planned = (path.rpartition("/") for path in self._excluded | self._above_mounts)
            names = {name for above, _, name in planned if name and above == parent}
        if not directory.is_placeholder:
            try:
                names.update(os.listdir(self._source.path_of(parent)))
            except OSError as error:
                is_needed = not self._scan.root.is_written or parent in self._above_files
                if is_needed or not isinstance(error, PermissionError):
                    raise self._source.failure(parent, error) from error
                self._scan.left_out.is_complete = False
        return sorted(names, key=None if all(map(str.isascii, names)) else os.fsencode)

    def _add_mount_point(self, name: str) -> None:
        is_file = os.path.isfile(self._source.path_of(name))
        mode = _PLACEHOLDER_FILE if is_file else _PLACEHOLDER_DIRECTORY
        self._add(Entry(name=name, mode=mode, is_placeholder=True), is_tracked=True)

    def _add(self, entry: Entry, *, is_tracked: bool) -> None:
        if is_tracked:
            self._scan.tracked.append(entry)
            if stat.S_ISDIR(entry.mode):
                self._pending.append(entry)
        elif self._scan.root.is_written:
            self._leave_out(entry.name)
            return
        else:
            self._scan.untracked += (*self._pending, entry)
            self._pending.clear()
        self._size += entry.size
        self._entries += 1
        if self._size > MAX_CONTENT_BYTES or self._entries > MAX_ENTRIES:
            raise InvalidArgument(
                f"{self._source.label} is over the limit for a bind of the project's folder"
                f" ({MAX_CONTENT_BYTES >> 30} GiB and {MAX_ENTRIES:,} files): copy it to a node"
                " yourself, and mount it by its absolute path"
            )

    def _name_of(self, path: str) -> str:
        """Return a path's name in the volume, which has a single file under its base name."""
        if self._scan.kind is PathKind.FILE:
            return posixpath.basename(self._source.label)
        return path.removeprefix(self._source.path_of("")).lstrip("/")

    def _leave_out(self, name: str) -> None:
        """Record a skipped path and count its files, within limits and permissions."""
        left_out, waiting = self._scan.left_out, [self._source.path_of(name)]
        before, first = left_out.files, ""
        is_complete = True
        while waiting and (waiting[-1] in self._compared or self._counted < _MAX_COUNTED):
            if (path := waiting.pop()) in self._compared:
                continue
            self._counted += 1
            try:
                found = os.lstat(path)
                if stat.S_ISDIR(found.st_mode):
                    children = [f"{path}/{child}" for child in os.listdir(path)]
                    waiting += children
                    left_out.seen.update(map(self._name_of, children))
                else:
                    first = first or os.path.relpath(path, self._source.path)
                    left_out.counted.append(self._name_of(path))
                    left_out.seen.add(left_out.counted[-1])
                    left_out.files += 1
                    left_out.size += found.st_size
            except OSError:
                is_complete = False
        is_complete = is_complete and not waiting
        left_out.is_complete &= is_complete
        if left_out.files > before or not is_complete:
            is_single = name and is_complete and left_out.files == before + 1
            left_out.names.append(first if is_single else name)

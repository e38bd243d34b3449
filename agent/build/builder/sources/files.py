"""Finds the sources of ADD and COPY in a context or an image, and computes their digests.

The build cache compares digests. They cover content, names, modes, owners, links and extended
attributes, but not timestamps.

Contexts and images are not trusted: paths are resolved as if the tree were the root directory,
and symbolic links inside a source are not followed. Functions block: call them in threads.
"""

import errno
import hashlib
import os
import posixpath
import re
import stat
from collections.abc import Sequence
from operator import attrgetter
from pathlib import Path
from typing import override

import msgspec

from agent.build.builder.sources.known_files import KnownFile, KnownFiles
from agent.disk.file_ids import file_id
from agent.disk.layer_format import KEPT_ATTRIBUTES
from agent.runtime.oci.rootfs import open_inside
from shoal.common.sparse_files import is_zeros, read_chunks
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.path_patterns import PathPattern

_BLOCK = 1 << 20
_WILDCARD = re.compile(r"(?:[^\\]|^)(?:\\\\)*[*?\[]")
_MAX_DEPTH = 400
_ENTRY = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME | os.O_CLOEXEC


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory, link or device in a source.

    Attributes:
        path: below the source, such as `a/b`; empty for the source itself.
        mode: with the file's type, as in `st_mode`.
        record: all that the digest covers except the path: mode, owners, extended attributes,
            and the size and content digest or the link's target. No times.
        modified: the modification time in whole seconds, as layers have it.
        size: 0 unless it is a regular file.
        inode: the same for regular files that are hard links to each other; 0 for a file with
            one name. It differs between builds, so only compare it within one.
    """

    path: str
    mode: int
    record: bytes
    modified: int
    size: int = 0
    inode: int = 0


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """One file or directory to copy.

    Attributes:
        path: from the root of its tree.
        kind: `file` or `dir`.
        digest: the content hash, excluding its name and hard links; see `combined_digest`.
        entries: the source itself, then what is copied below it: sorted by name in each
            directory, and a directory directly before its contents.
    """

    path: str
    kind: str
    digest: str
    entries: Sequence[Entry]

    @property
    def name(self) -> str:
        return posixpath.basename(self.path)

    @override
    def __str__(self) -> str:
        return f"{self.kind}:{self.digest}"


def find_sources(root: Path, wanted: str, known: KnownFiles | None = None) -> list[Source]:
    """Return the sources that a path or pattern matches; none if a pattern matches nothing.

    Raises:
        NotFound: the path does not exist.
        InvalidArgument: it is neither a file nor a directory.
    """
    return [find_path(root, path, known=known) for path in find_paths(root, wanted)]


def is_pattern(wanted: str) -> bool:
    """Whether a source has wildcards."""
    return _WILDCARD.search(wanted) is not None


def find_paths(root: Path, wanted: str) -> list[str]:
    """Return the paths that a pattern matches. A literal path is returned unchecked."""
    plain = posixpath.normpath(wanted.lstrip("/"))
    if plain == ".." or plain.startswith("../"):
        raise InvalidArgument(f"forbidden path outside the build context: {wanted}")
    plain = "" if plain == "." else plain
    if not is_pattern(wanted):
        return [re.sub(r"\\(.)", r"\1", plain)]
    parts = [PathPattern(part) for part in plain.split("/")]
    return _matches(root, parts)


def combined_digest(sources: Sequence[Source]) -> str:
    """Return one digest for all sources of an instruction, as in the image history.

    It also covers their names, and which of their files are hard links to each other.
    """
    digest = hashlib.sha256()
    first_paths: dict[int, str] = {}
    for number, source in enumerate(sources):
        digest.update(_fields(source.name, source))
        for entry in [entry for entry in source.entries if entry.inode]:
            path = f"{number}/{entry.path}".removesuffix("/")
            if first_paths.setdefault(entry.inode, path) != path:
                digest.update(_fields("hard link", path, first_paths[entry.inode]))
    return f"{sources[0].kind if len(sources) == 1 else 'multi'}:{digest.hexdigest()}"


def _matches(root: Path, parts: Sequence[PathPattern]) -> list[str]:
    """Return the sorted paths that match a glob, given one pattern per segment."""
    found = [""]
    for part in parts:
        found = [
            posixpath.join(parent, name)
            for parent in found
            for name in _names_in(root, parent)
            if part.matches(name)
        ]
    return found


def _names_in(root: Path, path: str) -> list[str]:
    """Return the sorted names in a directory; none if the path is not a directory."""
    try:
        directory = open_inside(root, f"/{path}", os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return []
    try:
        return sorted(os.listdir(directory))
    finally:
        os.close(directory)


def find_path(
    root: Path,
    path: str,
    selected: frozenset[str] | None = None,
    known: KnownFiles | None = None,
) -> Source:
    """Return the file or directory at a literal path. Files that are `known` are not read.

    `selected` has the paths below a directory that are wanted; None: all.

    Raises:
        NotFound: the path does not exist.
        InvalidArgument: it is neither a file nor a directory.
    """
    try:
        descriptor = open_inside(root, f"/{path}", os.O_RDONLY | os.O_NONBLOCK)
    except OSError as error:
        raise NotFound(f"stat {path}: file does not exist") from error
    try:
        mode = os.fstat(descriptor).st_mode
        if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
            raise InvalidArgument(f"{path} is neither a file nor a directory")
        tree = _TreeReader(selected, known or KnownFiles(), _real_path(root, descriptor))
        if stat.S_ISDIR(mode):
            tree.add_directory(descriptor, "")
        else:
            tree.add_only_file(descriptor)
        return Source(
            path=path,
            kind="dir" if stat.S_ISDIR(mode) else "file",
            digest=_digest(tree.entries),
            entries=tree.entries,
        )
    finally:
        os.close(descriptor)


def _real_path(root: Path, descriptor: int) -> bytes | None:
    """Return the path of an open file from the root, without links; None if it has none."""
    try:
        path = os.readlink(b"/proc/self/fd/%d" % descriptor)
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        return None
    top = os.fsencode(os.path.realpath(root))
    return path[len(top) :] if path.startswith(top) else None


def _digest(entries: Sequence[Entry]) -> str:
    """Hash each entry's path and metadata as four `_fields`, then the rest of its record."""
    digest = hashlib.sha256(b"4\0\0" + entries[0].record)
    for entry in entries[1:]:
        digest.update(b"4\0/%b\0%b" % (_encoded(entry.path), entry.record))
    return digest.hexdigest()


class _TreeReader:
    """Lists a file, or a directory and its selected contents; `base` is its real path."""

    def __init__(
        self, selected: frozenset[str] | None, known: KnownFiles, base: bytes | None
    ) -> None:
        self.entries: list[Entry] = []
        self._selected = selected
        self._known = KnownFiles() if base is None else known
        self._base = base or b""

    def add_only_file(self, descriptor: int) -> None:
        directory, _, name = self._base.rpartition(b"/")
        if (file := self._known.files_in(directory).get(name)) is None:
            file = read_file(descriptor)
            self._known.add(directory, name, file)
        inode = _shared_inode(os.fstat(descriptor))
        self.entries.append(Entry("", file.mode, file.record, file.modified, file.size, inode))

    def add_directory(self, directory: int, parent: str) -> None:
        """Add an open directory; `parent` is its path below the source."""
        if parent.count("/") >= _MAX_DEPTH:
            raise InvalidArgument(f"directories are nested over {_MAX_DEPTH} deep")
        status = os.fstat(directory)
        record = _metadata(status) + _attributes(directory)
        self.entries.append(Entry(parent, status.st_mode, record, int(status.st_mtime)))
        real = self._base + _encoded(f"/{parent}") if parent else self._base
        known, prefix = self._known.files_in(real), f"{parent}/" if parent else ""
        with os.scandir(directory) as listed:
            found = sorted(listed, key=attrgetter("name"))
        for each in found:
            name = each.name
            path = prefix + name
            if self._selected is not None and path not in self._selected:
                continue
            if each.is_file(follow_symlinks=False):
                file = known.get(_encoded(name)) or self._read(directory, real, name)
                inode = _shared_inode(each.stat(follow_symlinks=False)) if file.is_linked else 0
                self.entries.append(
                    Entry(path, file.mode, file.record, file.modified, file.size, inode)
                )
            elif each.is_dir(follow_symlinks=False):
                child = os.open(name, _ENTRY, dir_fd=directory)
                try:
                    self.add_directory(child, path)
                finally:
                    os.close(child)
            else:
                self._add_special(directory, name, path)

    def _add_special(self, directory: int, name: str, path: str) -> None:
        try:
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:  # overlay lists a whiteout that has nothing to hide
            return
        is_link = stat.S_ISLNK(status.st_mode)
        target = os.readlink(name, dir_fd=directory) if is_link else status.st_rdev
        record = _metadata(status) + _fields(target)
        self.entries.append(Entry(path, status.st_mode, record, int(status.st_mtime)))

    def _read(self, directory: int, real: bytes, name: str) -> KnownFile:
        descriptor = os.open(name, _ENTRY, dir_fd=directory)
        try:
            file = read_file(descriptor)
        finally:
            os.close(descriptor)
        self._known.add(real, _encoded(name), file)
        return file


def read_file(descriptor: int) -> KnownFile:
    """Describe an open regular file."""
    status = os.fstat(descriptor)
    size = status.st_size
    content = b"2\0%d\0%b\0" % (size, _content_digest(descriptor, size).encode())
    record = _metadata(status) + _attributes(descriptor) + content
    return KnownFile(status.st_mode, record, int(status.st_mtime), size, status.st_nlink > 1)


def _metadata(status: os.stat_result) -> bytes:
    return b"%d\0%d\0%d\0" % (status.st_mode, status.st_uid, status.st_gid)


def _attributes(descriptor: int) -> bytes:
    record = b""
    for name in sorted(os.listxattr(descriptor)):
        if name.startswith(KEPT_ATTRIBUTES):
            record += _fields(name, os.getxattr(descriptor, name).hex())
    return record


def _shared_inode(status: os.stat_result) -> int:
    return file_id(status) if status.st_nlink > 1 else 0


def _encoded(name: str) -> bytes:
    return name.encode() if name.isascii() else os.fsencode(name)  # twice as fast


def _content_digest(descriptor: int, size: int) -> str:
    """Return a file's digest, skipping blocks of zeros: sparse files can have huge holes."""
    digest = hashlib.sha256()
    for at, block in read_chunks(descriptor, size, _BLOCK, skips_holes=size > _BLOCK):
        if not is_zeros(block):
            digest.update(f"{at}\0".encode() + block)
    return digest.hexdigest()


def _fields(*fields: object) -> bytes:
    """Encode one record unambiguously: its fields are counted and NUL-separated."""
    return os.fsencode("\0".join(map(str, (len(fields), *fields, ""))))

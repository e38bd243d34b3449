"""Lists and copies the files of a seed's unpacked images. Blocking.

Images do not change, so paths are safe here as long as no symlink is followed.
"""

import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from agent.volumes.progress import Progress
from agent.volumes.seeding.entries import (
    ROOT,
    Entry,
    Kind,
    child_of,
    is_directory,
    parent_of,
    with_parents,
)
from shoal.common.sparse_files import is_sparse, read_chunks, without_zeros, write_all

_CHUNK = 1 << 20
_READ = os.O_RDONLY | os.O_NOATIME  # or each read would cost a write
_KINDS = {stat.S_IFDIR: Kind.DIRECTORY, stat.S_IFREG: Kind.FILE, stat.S_IFLNK: Kind.SYMLINK}


class SeedDirectories(msgspec.Struct, frozen=True, kw_only=True):
    """The directories of a seed's unpacked images; None if absent or not needed."""

    tracked: Path | None = None
    untracked: Path | None = None
    edits: Path | None = None

    def walk(self) -> Iterator[tuple[str, str, os.stat_result, Entry]]:
        """Yield path, source, its status, and entry without digest; parents first.

        Tracked files hide edits, and both hide untracked files.
        """
        upper: dict[str, Entry] = {}
        for root in (self.tracked, self.edits, self.untracked):
            is_tracked = root is self.tracked
            pending = [(ROOT, str(root))] if root is not None else []
            while pending:
                path, source = pending.pop()
                status = os.lstat(source)
                entry = entry_of(status, is_tracked=is_tracked)
                if entry.kind is Kind.SPECIAL and not stat.S_ISFIFO(status.st_mode):
                    continue
                if path not in upper:
                    yield path, source, status, entry
                if root is not self.untracked:
                    upper.setdefault(path, entry)
                if is_directory(entry) and is_directory(upper.get(path, entry)):
                    pending += (
                        (child_of(path, n), f"{source}/{n}") for n in os.listdir(source)
                    )

    def source(self, path: str) -> str:
        """Return the source file to copy to a path in the volume."""
        for root in (self.tracked, self.edits):
            if root is not None and _exists_without_symlinks(root, path):
                return f"{root}/{path}"
        return f"{self.untracked}/{path}"


def _exists_without_symlinks(root: Path, path: str) -> bool:
    parents = filter(None, with_parents(parent_of(path)))
    return os.path.lexists(f"{root}/{path}") and not any(
        os.path.islink(f"{root}/{parent}") for parent in parents
    )


def list_seed(directories: SeedDirectories, progress: Progress) -> dict[str, Entry]:
    """Return all entries with their digests."""
    entries = {}
    for path, source, status, entry in directories.walk():
        progress.advance(files=1)
        digest = b""
        if entry.kind is Kind.SYMLINK:
            digest = link_digest(os.readlink(source))
        elif entry.kind is Kind.FILE:
            file = os.open(source, _READ)
            try:
                digest = _read(file, status, progress, None)
            finally:
                os.close(file)
        entries[path] = replace(entry, digest=digest)
    return entries


def entry_of(status: os.stat_result, *, is_tracked: bool = False) -> Entry:
    kind = _KINDS.get(stat.S_IFMT(status.st_mode), Kind.SPECIAL)
    return Entry(
        kind=kind,
        size=status.st_size if kind is Kind.FILE else 0,
        mode=stat.S_IMODE(status.st_mode),
        owner=(status.st_uid, status.st_gid),
        is_tracked=is_tracked,
    )


def link_digest(target: str) -> bytes:
    return hashlib.sha256(os.fsencode(target)).digest()


def read_content(source: int, progress: Progress, copy_to: int | None = None) -> bytes:
    """Return the digest of an open file, optionally making a sparse copy of it."""
    return _read(source, os.fstat(source), progress, copy_to)


def _read(
    source: int, status: os.stat_result, progress: Progress, copy_to: int | None
) -> bytes:
    digest, length, has_holes = hashlib.sha256(), 0, is_sparse(status)
    for _, chunk in read_chunks(source, status.st_size, _CHUNK, skips_holes=False):
        progress.advance(size=len(chunk))
        digest.update(chunk)
        if copy_to is not None:
            for at, data in without_zeros(chunk, length) if has_holes else [(length, chunk)]:
                write_all(copy_to, data, at)
        length += len(chunk)  # if the source shrinks, the copy still has what the digest has
    if copy_to is not None and has_holes:
        os.ftruncate(copy_to, length)
    return digest.digest()


def copy_entry(
    source: str, status: os.stat_result, target: str, entry: Entry, progress: Progress
) -> bytes:
    """Copy one entry to an agent-private directory and return its digest.

    The copy has the owner and mode of `entry`, and the times and attributes of the source.
    """
    progress.advance(files=1)
    if entry.kind is Kind.FILE:
        return _copy_file(source, status, target, entry, progress)
    if entry.kind is Kind.SYMLINK:
        os.symlink(link := os.readlink(source), target)
        os.lchown(target, *entry.owner)
        os.utime(target, ns=times_of(status), follow_symlinks=False)
        return link_digest(link)
    if entry.kind is Kind.DIRECTORY:
        os.makedirs(target, exist_ok=True)
    else:
        os.mkfifo(target)
    _copy_metadata(source, status, target, entry)
    return b""


def _copy_file(
    source: str, status: os.stat_result, target: str, entry: Entry, progress: Progress
) -> bytes:
    file = os.open(source, _READ)
    try:
        copy = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            digest = _read(file, status, progress, copy)
            _copy_metadata(file, status, copy, entry)
        finally:
            os.close(copy)
    finally:
        os.close(file)
    return digest


def _copy_metadata(
    source: str | int, status: os.stat_result, target: str | int, entry: Entry
) -> None:
    os.chown(target, *entry.owner)
    os.chmod(target, entry.mode)  # after chown, which clears the set-user-ID bit
    _copy_attributes(source, target)
    os.utime(target, ns=times_of(status))


def _copy_attributes(source: str | int, target: str | int) -> None:
    try:
        names = os.listxattr(source)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return
    for name in names:
        if name.startswith(("user.", "security.capability")):
            os.setxattr(target, name, os.getxattr(source, name))


def times_of(status: os.stat_result) -> tuple[int, int]:
    return status.st_atime_ns, status.st_mtime_ns

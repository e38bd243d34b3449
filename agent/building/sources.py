"""Finds the sources of ADD and COPY in a context or an image, and computes their digests.

A digest covers content, names, modes and owners, but not times; the build cache compares it.
Contexts and images are not trusted: paths are resolved as if the tree were the root directory,
and symbolic links inside a source are not followed. Functions block: call them in threads.
"""

import errno
import hashlib
import os
import posixpath
import re
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from typing_extensions import override

from agent.runtime.oci.rootfs import open_inside
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.path_patterns import PathPattern

_BLOCK = 1 << 20
_WILDCARD = re.compile(r"(?:[^\\]|^)(?:\\\\)*[*?\[]")
_ATTRIBUTE = "security.capability"
_MAX_DEPTH = 400


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """One file or directory to copy.

    Attributes:
        path: from the root of its tree.
        kind: `file` or `dir`.
        selected: the paths below a directory that are copied; None: all.
    """

    path: str
    kind: str
    digest: str
    selected: frozenset[str] | None = None

    @property
    def name(self) -> str:
        return posixpath.basename(self.path)

    @override
    def __str__(self) -> str:
        return f"{self.kind}:{self.digest}"


def find_sources(root: Path, wanted: str) -> list[Source]:
    """Return the sources that a path or pattern matches; none if a pattern matches nothing.

    Raises:
        NotFound: the path does not exist.
        InvalidArgument: it is neither a file nor a directory.
    """
    return [find_path(root, path) for path in find_paths(root, wanted)]


def is_pattern(wanted: str) -> bool:
    """Whether a source has wildcards."""
    return _WILDCARD.search(wanted) is not None


def find_paths(root: Path, wanted: str) -> list[str]:
    """Return the paths that a pattern matches. What is no pattern is returned as a path."""
    plain = posixpath.normpath(wanted.lstrip("/"))
    if plain == ".." or plain.startswith("../"):
        raise InvalidArgument(f"forbidden path outside the build context: {wanted}")
    plain = "" if plain == "." else plain
    if not is_pattern(wanted):
        return [re.sub(r"\\(.)", r"\1", plain)]
    parts = [PathPattern(part) for part in plain.split("/")]
    return list(_matches(root, "", parts))


def combined_digest(sources: Sequence[Source]) -> str:
    """Return one text for all sources, as the image history shows it."""
    if len(sources) == 1:
        return str(sources[0])
    texts = ",".join(str(source) for source in sources)
    return f"multi:{hashlib.sha256(texts.encode()).hexdigest()}"


def _matches(root: Path, parent: str, parts: Sequence[PathPattern]) -> Iterator[str]:
    """Yield the paths whose parts all match, sorted by name."""
    if not parts:
        yield parent
        return
    try:
        directory = open_inside(root, f"/{parent}", os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return
    try:
        names = sorted(os.listdir(directory))
    finally:
        os.close(directory)
    for name in names:
        if parts[0].matches(name):
            yield from _matches(root, posixpath.join(parent, name), parts[1:])


def find_path(root: Path, path: str, selected: frozenset[str] | None = None) -> Source:
    """Return the file or directory at a path, which is no pattern.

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
        digest = hashlib.sha256()
        _hash_tree(descriptor, "", digest, selected)
        kind = "dir" if stat.S_ISDIR(mode) else "file"
        return Source(path=path, kind=kind, digest=digest.hexdigest(), selected=selected)
    finally:
        os.close(descriptor)


def _hash_tree(
    descriptor: int, name: str, digest: "hashlib._Hash", selected: frozenset[str] | None
) -> None:
    """Add an open file, or a directory and what is selected below it, to the digest."""
    status = os.fstat(descriptor)
    _hash_metadata(digest, name, status)
    if _ATTRIBUTE in os.listxattr(descriptor):
        digest.update(os.getxattr(descriptor, _ATTRIBUTE))
    if stat.S_ISREG(status.st_mode):
        _hash_content(digest, descriptor, status.st_size)
        return
    if name.count("/") > _MAX_DEPTH:
        raise InvalidArgument(f"directories are nested over {_MAX_DEPTH} deep")
    for inner in sorted(os.listdir(descriptor)):
        path = f"{name}/{inner}"
        if selected is not None and path[1:] not in selected:
            continue
        entry = os.stat(inner, dir_fd=descriptor, follow_symlinks=False)
        if stat.S_ISDIR(entry.st_mode) or stat.S_ISREG(entry.st_mode):
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
            child = os.open(inner, flags, dir_fd=descriptor)
            try:
                _hash_tree(child, path, digest, selected)
            finally:
                os.close(child)
            continue
        _hash_metadata(digest, path, entry)
        if stat.S_ISLNK(entry.st_mode):
            digest.update(os.fsencode(os.readlink(inner, dir_fd=descriptor)))


def _hash_content(digest: "hashlib._Hash", descriptor: int, size: int) -> None:
    """Add a file's content in blocks.

    Blocks of zeros are skipped, because the holes of a sparse file can be of any size.
    """
    at = 0
    while at < size:
        try:
            at = os.lseek(descriptor, at, os.SEEK_DATA) // _BLOCK * _BLOCK
        except OSError as error:
            if error.errno == errno.ENXIO:  # nothing but a hole is left
                return
            raise
        block = os.pread(descriptor, _BLOCK, at)
        if block.count(0) != len(block):
            digest.update(f"{at}\0".encode() + block)
        at += _BLOCK


def _hash_metadata(digest: "hashlib._Hash", name: str, status: os.stat_result) -> None:
    size = status.st_size if stat.S_ISREG(status.st_mode) else 0
    fields = (status.st_mode, status.st_uid, status.st_gid, size)
    digest.update(os.fsencode(name) + b"\0" + ",".join(map(str, fields)).encode() + b"\0")

"""Reads a bind mount's scanned files into a digest and a tar stream. Blocking."""

import hashlib
import os
import posixpath
import stat
import sys
from collections.abc import Generator, Sequence

from msgspec import Struct

from shoal.cli.binds.entries import Entry, Source, is_as_scanned
from shoal.common.tar.headers import header, padding
from shoal.model.apps.files.project_binds import CONTAINER_USER, CONTENT_ROOT

_CHUNK = 1 << 20
_ENCODING, _ERRORS = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()
_OPEN_IN_PLACE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
"""A scanned file may have become a symlink or a FIFO."""
_ENTRY_BYTES = 512
"""An entry's share of a chunk, so that a pass without headers yields as often."""


class Ownership(Struct, frozen=True, kw_only=True):
    """How local file owners and modes map to those on the node.

    Attributes:
        clone: uid and gid of the project directory. For files with this owner, the digest omits
            the owner and group write bit, which vary between Git clones.
        is_ignored: local containers ignore file ownership, as under Docker Desktop.
    """

    clone: tuple[int, int] | None = None
    is_ignored: bool = False
    is_writable: bool = False

    def sent(self, entry: Entry) -> tuple[int, int, int]:
        """Return the uid, gid and permissions of an entry in the archive."""
        mode = stat.S_IMODE(entry.mode)
        if not self.is_ignored or entry.is_placeholder:
            return entry.uid, entry.gid, mode
        if not self.is_writable:
            return 0, 0, mode | (0o555 if mode & stat.S_IXUSR else 0o444)
        # An entrypoint may switch to another user. Databases require private directories.
        is_shared = entry.is_directory and mode & stat.S_IROTH
        return CONTAINER_USER, CONTAINER_USER, mode | (0o777 if is_shared else 0)

    def in_digest(self, entry: Entry) -> tuple[int, int, int]:
        uid, gid, mode = self.sent(entry)
        if stat.S_ISLNK(entry.mode):
            mode = 0  # a symlink's mode has no effect, and macOS applies the umask to it
        if (entry.uid, entry.gid) == self.clone and not entry.is_placeholder:
            return -1, -1, mode & ~stat.S_IWGRP
        return uid, gid, mode


class _Kind(Struct, frozen=True, kw_only=True):
    """What follows from an entry's type, mode and owner, which most entries share.

    Attributes:
        sent: mode with file type, uid and gid in the archive.
    """

    sent: tuple[int, int, int]
    in_digest: bytes
    has_content: bool


class Archive:
    """Streams a bind's files as a tar archive and hashes them, in constant memory."""

    def __init__(self, source: Source, entries: Sequence[Entry], ownership: Ownership) -> None:
        self.bytes_read = 0
        self._source = source
        self._entries = entries
        self._ownership = ownership
        self._digest = hashlib.sha256()
        self._linked: dict[tuple[int, int] | None, tuple[str, bytes]] = {}  # name, hash
        self._kinds: dict[tuple[int, int, int, bool], _Kind] = {}

    @property
    def digest(self) -> str:
        """The content digest, valid once `chunks` has been fully read."""
        return self._digest.hexdigest()

    def chunks(self, *, with_headers: bool) -> Generator[bytes]:
        """Yield the archive without its end marker.

        Omit the headers if only the digest is needed.

        Raises:
            FailedPrecondition: a file is unreadable, or differs from its entry.
        """
        buffer, no_header = bytearray(), bytes(_ENTRY_BYTES)
        for entry in self._entries:
            name, kind = self._name(entry), self._kind(entry)
            first, content = self._linked.get(entry.inode, ("", b""))
            if with_headers:
                facts = (*kind.sent, entry.size, entry.mtime_ns // 10**9 * 10**9)
                buffer += header(name, facts, first or entry.link)
            else:
                buffer += no_header
            if first:
                self.bytes_read += entry.size
            elif kind.has_content:
                content = yield from self._read(entry, buffer)
                if entry.inode is not None:
                    self._linked[entry.inode] = name, content
            else:
                content = os.fsencode(entry.link)
            fields = name.encode(_ENCODING, _ERRORS), kind.in_digest, len(content), content
            self._digest.update(b"%b\0%b %d\0%b" % fields)
            if len(buffer) >= _CHUNK:
                yield bytes(buffer)
                buffer.clear()
        if buffer:
            yield bytes(buffer)

    def _kind(self, entry: Entry) -> _Kind:
        key = entry.mode, entry.uid, entry.gid, entry.is_placeholder
        if (kind := self._kinds.get(key)) is None:
            file_type = stat.S_IFMT(entry.mode)
            uid, gid, mode = self._ownership.sent(entry)
            kind = self._kinds[key] = _Kind(
                sent=(file_type | mode, uid, gid),
                in_digest=b"%o %d %d %o" % (file_type, *self._ownership.in_digest(entry)),
                has_content=stat.S_ISREG(entry.mode) and not entry.is_placeholder,
            )
        return kind

    def _read(self, entry: Entry, buffer: bytearray) -> Generator[bytes, None, bytes]:
        """Append a file to `buffer`, which is yielded whenever it is full; return its hash."""
        hashed, left = hashlib.sha256(), entry.size
        try:
            file = os.open(self._source.path_of(entry.name), _OPEN_IN_PLACE)
            try:
                while True:
                    try:
                        chunk = os.read(file, min(left, _CHUNK))
                    finally:  # a change also explains a failure
                        if not is_as_scanned(entry, os.fstat(file)):
                            raise self._source.changed(entry.name)
                    hashed.update(chunk)
                    left -= len(chunk)
                    self.bytes_read += len(chunk)
                    if len(buffer) + len(chunk) < _CHUNK:
                        buffer += chunk
                    else:
                        yield bytes(buffer) + chunk
                        buffer.clear()
                    if not (left and chunk):
                        break
            finally:
                os.close(file)
        except OSError as error:
            raise self._source.failure(entry.name, error) from error
        if left:
            raise self._source.changed(entry.name)
        buffer += padding(entry.size)
        return hashed.digest()

    def _name(self, entry: Entry) -> str:
        name = entry.name
        if not name and self._ownership.is_writable and not entry.is_directory:
            name = posixpath.basename(self._source.label)
        return CONTENT_ROOT if name in ("", ".") else f"{CONTENT_ROOT}/{name}"

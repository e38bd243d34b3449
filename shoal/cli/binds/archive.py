"""Reads a bind mount's scanned files into a digest and a tar stream. Blocking."""

import hashlib
import os
import posixpath
import stat
import tarfile
from collections.abc import Generator, Iterator, Sequence

from msgspec import Struct

from shoal.cli.binds.entries import Entry, Source, entry_of
from shoal.model.apps.project_binds import CONTAINER_USER, CONTENT_ROOT

_CHUNK = 1 << 20
END_OF_ARCHIVE = bytes(2 * tarfile.BLOCKSIZE)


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


class Archive:
    """Streams a bind's files as a tar archive and hashes them, in constant memory."""

    def __init__(self, source: Source, entries: Sequence[Entry], ownership: Ownership) -> None:
        self.bytes_read = 0
        self._source = source
        self._entries = entries
        self._ownership = ownership
        self._digest = hashlib.sha256()
        self._linked: dict[tuple[int, int], tuple[Entry, bytes]] = {}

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
        buffer = bytearray()
        for entry in self._entries:
            for piece in self._member(entry, with_headers):
                if len(piece) == _CHUNK and not buffer:
                    yield piece
                    continue
                buffer += piece
                if len(buffer) >= _CHUNK:
                    yield bytes(buffer)
                    buffer.clear()
        if buffer:
            yield bytes(buffer)

    def _member(self, entry: Entry, with_headers: bool) -> Iterator[bytes]:
        first, content = None, os.fsencode(entry.link)
        if entry.inode in self._linked:
            first, content = self._linked[entry.inode]
            self.bytes_read += entry.size
        yield self._header(entry, first) if with_headers else bytes(tarfile.BLOCKSIZE)
        if stat.S_ISREG(entry.mode) and first is None and not entry.is_placeholder:
            content = yield from self._content(entry)
            yield bytes(-entry.size % tarfile.BLOCKSIZE)
            if entry.inode is not None:
                self._linked[entry.inode] = entry, content
        name = os.fsencode(self._name(entry))
        numbers = (stat.S_IFMT(entry.mode), *self._ownership.in_digest(entry), len(content))
        self._digest.update(b"%b\0%o %d %d %o %d\0%b" % (name, *numbers, content))

    def _content(self, entry: Entry) -> Generator[bytes, None, bytes]:
        """Yield the content of a file, and return its hash."""
        hashed, left = hashlib.sha256(), entry.size
        with (
            self._source.reading(entry.name),
            open(self._source.path_of(entry.name), "rb", 0, opener=_open_in_place) as file,
        ):
            self._check(entry, file.fileno())
            while left and (chunk := file.read(min(left, _CHUNK))):
                hashed.update(chunk)
                left -= len(chunk)
                self.bytes_read += len(chunk)
                yield chunk
            self._check(entry, file.fileno())
        if left:
            raise self._source.changed(entry.name)
        return hashed.digest()

    def _check(self, entry: Entry, descriptor: int) -> None:
        if entry_of(entry.name, os.fstat(descriptor)) != entry:
            raise self._source.changed(entry.name)

    def _name(self, entry: Entry) -> str:
        name = entry.name
        if self._ownership.is_writable and not name and not entry.is_directory:
            name = posixpath.basename(self._source.label)
        return CONTENT_ROOT if name in ("", ".") else f"{CONTENT_ROOT}/{name}"

    def _header(self, entry: Entry, first: Entry | None) -> bytes:
        header = tarfile.TarInfo(self._name(entry))
        header.uid, header.gid, header.mode = self._ownership.sent(entry)
        header.mtime = entry.mtime_ns // 10**9
        if entry.is_directory:
            header.type = tarfile.DIRTYPE
        elif entry.link:
            header.type, header.linkname = tarfile.SYMTYPE, entry.link
        elif first is not None:
            header.type, header.linkname = tarfile.LNKTYPE, self._name(first)
        else:
            header.size = entry.size
        return header.tobuf(tarfile.GNU_FORMAT)  # GNU format preserves the bytes of names


def _open_in_place(path: str, flags: int) -> int:
    """Open a scanned file safely, in case it has become a symlink or a FIFO."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)

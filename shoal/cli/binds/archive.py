"""Reads a bind mount's scanned files into a digest and a tar stream. Blocking."""

import hashlib
import marshal
import os
import posixpath
import stat
import sys
from collections.abc import Generator, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import astuple, replace

from shoal.cli.binds.entries import Entry, Source, is_as_scanned
from shoal.common.tar.headers import header, padding
from shoal.common.tar.layers import split
from shoal.model.apps.files.project_binds import CONTAINER_USER, CONTENT_ROOT

_CHUNK = 1 << 20
_ENCODING, _ERRORS = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()
_OPEN_IN_PLACE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
"""A scanned file may have become a symlink or a FIFO."""
_ENTRIES_PER_STEP = 2000
"""A pass that reads no file yields after so many entries, so that it can be cancelled."""
_FORMAT = 1
"""Increment it when the same entries produce a different archive."""
MARSHAL_VERSION = 2
"""Later versions encode equal values differently, depending on their reference counts."""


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


class Layer(Struct, frozen=True, kw_only=True):
    """Entries that are sent as one archive.

    Attributes:
        recipe: the digest of all that decides that archive.
    """

    entries: Sequence[Entry]
    recipe: str = ""


class _Member(Struct, frozen=True, gc=False):
    path: str
    mode: int
    size: int
    link: str
    entry: Entry


class Archive:
    """Hashes a bind's files, and streams them as tar archives. No file is held in memory.

    Its generators raise FailedPrecondition if a file is unreadable, or differs from its entry.

    Attributes:
        hashes: of the files' contents, by name.
        digest: the content digest, once `hashing` has ended.
        bytes_read: for a progress bar.
    """

    def __init__(self, source: Source, entries: Sequence[Entry], ownership: Ownership) -> None:
        self.bytes_read = 0
        self.hashes: dict[str, bytes] = {}
        self.digest = ""
        self._source = source
        self._entries = entries
        self._ownership = ownership
        self._kinds: dict[tuple[int, int, int, bool], _Kind] = {}

    def hashing(self) -> Generator[bytes]:
        """Read the files that `hashes` lacks. The chunks only mark the progress."""
        digest, buffer, hashes = hashlib.sha256(), bytearray(), self.hashes
        linked: dict[tuple[int, int] | None, bytes] = {}
        for count, entry in enumerate(self._entries, 1):
            kind = self._kind(entry)
            if not kind.has_content:
                content = os.fsencode(entry.link)
            else:
                if content := linked.get(entry.inode) or hashes.get(entry.name, b""):
                    self.bytes_read += entry.size
                else:
                    content = yield from self._read(entry, buffer)
                hashes[entry.name] = content
                if entry.inode is not None:
                    linked[entry.inode] = content
            name = self._name(entry).encode(_ENCODING, _ERRORS)
            digest.update(b"%b\0%b %d\0%b" % (name, kind.in_digest, len(content), content))
            if not count % _ENTRIES_PER_STEP:
                yield name
        self.digest = digest.hexdigest()

    def layers(self) -> list[Layer]:
        """Divide the hashed entries, lowest layer first."""
        first_names: dict[tuple[int, int], str] = {}
        members = []
        for entry in self._entries:
            name = self._name(entry)
            first = name if entry.inode is None else first_names.setdefault(entry.inode, name)
            link = "" if first == name else first
            members.append(_Member(name, entry.mode, entry.size, link, entry))
        divided = split(members, lambda one: replace(one, entry=replace(one.entry, mtime_ns=0)))
        return [self._layer([member.entry for member in layer]) for layer in divided]

    def _layer(self, entries: Sequence[Entry]) -> Layer:
        contents = [self.hashes.get(entry.name) for entry in entries]
        statuses = [
            (
                e.name,
                e.mode,
                e.uid,
                e.gid,
                e.size,
                e.mtime_ns,
                e.link,
                e.inode,
                e.is_placeholder,
            )
            for e in entries
        ]
        facts = _FORMAT, astuple(self._ownership), statuses, contents
        recipe = hashlib.sha256(marshal.dumps(facts, MARSHAL_VERSION)).hexdigest()
        return Layer(entries=entries, recipe=recipe)

    def chunks(self, entries: Iterable[Entry]) -> Generator[bytes]:
        """Yield an archive without its end marker. Each file must still have its hash."""
        buffer = bytearray()
        first_names: dict[tuple[int, int] | None, str] = {}
        for entry in entries:
            name, kind = self._name(entry), self._kind(entry)
            first = first_names.get(entry.inode, "")
            facts = (*kind.sent, entry.size, entry.mtime_ns // 10**9 * 10**9)
            buffer += header(name, facts, first or entry.link)
            if first:
                self.bytes_read += entry.size
            elif kind.has_content:
                if (yield from self._read(entry, buffer)) != self.hashes[entry.name]:
                    raise self._source.changed(entry.name)
                if entry.inode is not None:
                    first_names[entry.inode] = name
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

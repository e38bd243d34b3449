"""Reads the members of an untrusted archive from a stream, in constant memory. Blocking."""

import re
import tarfile
import zlib
from collections.abc import Iterator
from typing import IO, Final, cast, override

from shoal.common.tar.stream import ChunkStream

_BLOCK: Final = tarfile.BLOCKSIZE
_MAX_HEADER: Final = 1 << 20
_MAX_EXTENSIONS: Final = 16
_MAX_MEMBER_HEADERS: Final = 4 << 20
"""The bytes of all headers of one member. They hold a sparse file's map of 150,000 pieces."""
# The header of a file, link, directory or extension as tarfile, GNU tar and Go write it: name,
# mode, uid, gid, size, time, checksum, type, link, and the prefix of the name.
_USUAL_HEADER: Final = re.compile(
    rb"(.{100})([0-7]{7})\0([0-7]{7})\0([0-7]{7})\0([0-7]{11})\0([0-7]{11})\0([0-7]{6})\0 "
    rb"([0125xL])(.{100}).{72}(?:\0{16}|0{7}\x000{7}\0)(.{155}).{12}",
    re.DOTALL,
)
_SIZE, _CHECKSUM, _TYPE = 4, 6, 7  # indexes of its groups
_USUAL_RECORD: Final = re.compile(
    rb"([1-9][0-9]{0,6}) (?:([mac]time)=(-?[0-9]+(?:\.[0-9]+)?)|(path|linkpath)=([^\n]*))\n"
)
_EXTENSIONS: Final = (tarfile.XHDTYPE, tarfile.GNUTYPE_LONGNAME)
_OVERRIDING: Final = (*tarfile.PAX_FIELDS, "GNU.", "hdrcharset")
"""Global records that begin so change the members after them."""


class Refused(Exception):
    """The layer or archive is malicious or broken; the message says how."""


class _Headers:
    """The stream while tarfile reads one member's headers, which it keeps in memory whole."""

    def __init__(self, stream: ChunkStream) -> None:
        self._stream = stream
        self._size = self._extensions = 0
        self.seek, self.tell = stream.seek, stream.tell

    def read(self, size: int) -> bytes:
        self._size += size
        if self._size > _MAX_MEMBER_HEADERS:
            raise Refused(
                f"its archive has a member with over {_MAX_MEMBER_HEADERS} bytes of headers"
            )
        return self._stream.read(size)

    def admit_extension(self, size: int) -> None:
        if not 0 <= size <= _MAX_HEADER:
            raise Refused(f"its archive has a header of {size} bytes")
        self._extensions += 1
        if self._extensions > _MAX_EXTENSIONS:
            raise Refused(
                f"its archive has a member with over {_MAX_EXTENSIONS} extended headers"
            )


class _Member(tarfile.TarInfo):
    """A tar header that raises on corruption, which tarfile would treat as the end."""

    @classmethod
    @override
    def fromtarfile(cls, tarfile_: tarfile.TarFile) -> _Member:
        try:
            return super().fromtarfile(tarfile_)
        except tarfile.EOFHeaderError, tarfile.EmptyHeaderError:  # type: ignore[attr-defined]
            raise
        except tarfile.HeaderError as error:
            raise Refused(f"its archive has a broken header: {error}") from error
        except (ValueError, LookupError, OverflowError) as error:
            raise Refused(f"its archive has an unreadable header: {error}") from error

    def _proc_pax(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._read_extension("_proc_pax", tarfile_)

    def _proc_gnulong(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._read_extension("_proc_gnulong", tarfile_)

    def _read_extension(self, method: str, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        cast("_Headers", tarfile_.fileobj).admit_extension(self.size)
        return cast("tarfile.TarInfo", getattr(super(), method)(tarfile_))


class ArchiveReader(tarfile.TarFile):
    """An uncompressed archive, to iterate over once.

    tarfile takes longer to parse a header than the kernel takes to write a small file. So it
    gets only the first member and the unusual ones, and reports all damage. The others lack the
    names of owner and group, which unpacking does not use.

    Raises:
        Refused, tarfile.TarError: the archive is damaged.
    """

    def __init__(self, stream: ChunkStream) -> None:
        self._stream = stream
        self._extension: tuple[bytes, tuple[bytes, ...] | None] = b"", None
        super().__init__(fileobj=cast("IO[bytes]", stream), tarinfo=_Member)

    @override
    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        while (member := self.next()) is not None:
            self.members: list[tarfile.TarInfo] = []  # else all stay in memory
            yield member
            if not any(key.startswith(_OVERRIDING) for key in self.pax_headers):
                while (member := self._usual_member()) is not None:
                    yield member

    @override
    def next(self) -> tarfile.TarInfo | None:
        """Let tarfile read the next member's headers, within limits."""
        file = self.fileobj
        self.fileobj = cast("IO[bytes]", _Headers(self._stream))
        try:
            member = super().next()
        finally:
            self.fileobj = file
        if sum(len(key) + len(value) for key, value in self.pax_headers.items()) > _MAX_HEADER:
            raise Refused(f"its archive has over {_MAX_HEADER} bytes of global records")
        return member

    def content(self, member: tarfile.TarInfo) -> IO[bytes] | ChunkStream:
        """Return a file to read up to `member.size` bytes of the current regular file from."""
        pieces = self.extractfile(member) if member.issparse() else None
        return pieces or self._stream

    def _usual_member(self) -> tarfile.TarInfo | None:
        """Read the next member; return None and leave it to tarfile if it is unusual."""
        self._stream.seek(self.offset)
        block = self._stream.peek(_BLOCK)
        known_block, known_fields = self._extension  # most extensions have the same header
        fields = known_fields if block == known_block else _usual_fields(block)
        if fields is None:
            return None
        length, kind, extension = _BLOCK, fields[_TYPE], b""
        if kind in _EXTENSIONS:
            self._extension = block, fields
            if (size := int(fields[_SIZE], 8)) > _MAX_HEADER:
                return None
            length += size + -size % _BLOCK + _BLOCK
            blocks = self._stream.peek(length)
            extension = blocks[_BLOCK : length - _BLOCK]
            fields = _usual_fields(blocks[length - _BLOCK :])
            if fields is None or fields[_TYPE] in _EXTENSIONS:
                return None
        member = self._member_of(fields)
        if kind == tarfile.GNUTYPE_LONGNAME:
            name = self._text(extension)
            member.name = name.removesuffix("/") if member.isdir() else name
        elif extension and not _apply_usual_records(member, extension):
            return None
        member.offset, member.offset_data = self.offset, self._stream.seek(self.offset + length)
        self.offset = member.offset_data
        if member.type == tarfile.REGTYPE:
            self.offset += member.size + -member.size % _BLOCK
        return member

    def _member_of(self, fields: tuple[bytes, ...]) -> tarfile.TarInfo:
        name, mode, uid, gid, size, mtime, _, kind, link, prefix = fields
        member = tarfile.TarInfo(self._text(name))
        member.mode, member.uid, member.gid = int(mode, 8), int(uid, 8), int(gid, 8)
        member.size, member.mtime, member.type = int(size, 8), int(mtime, 8), kind
        member.pax_headers = dict(self.pax_headers)
        if link[0]:
            member.linkname = self._text(link)
        if prefix[0]:
            member.name = f"{self._text(prefix)}/{member.name}"
        if kind == tarfile.DIRTYPE:
            member.name = member.name.rstrip("/")
        return member

    def _text(self, field: bytes) -> str:
        return field.partition(b"\0")[0].decode(tarfile.ENCODING, "surrogateescape")


def _usual_fields(block: bytes) -> tuple[bytes, ...] | None:
    """Return the groups of a usual header whose checksum is right."""
    if (match := _USUAL_HEADER.fullmatch(block)) is None:
        return None
    fields = match.groups()
    # The low half of an Adler-32 is the sum of the bytes, modulo more than 256 can reach.
    first = zlib.adler32(block[:148] + b"        " + block[156:256], 0)
    second = zlib.adler32(block[256:], 0)
    is_right = int(fields[_CHECKSUM], 8) == (first & 0xFFFF) + (second & 0xFFFF)
    return fields if is_right else None


def _apply_usual_records(member: tarfile.TarInfo, records: bytes) -> bool:
    """Give a member the times and names in its PAX records; False if there are others."""
    at, headers = 0, cast("dict[str, str]", member.pax_headers)
    while at < len(records) and records[at]:
        if (record := _USUAL_RECORD.match(records, at)) is None:
            return False
        length, time_key, time, name_key, name = record.groups()
        at += int(length)
        if at != record.end():
            return False
        try:
            headers[(time_key or name_key).decode()] = (time or name).decode()
        except UnicodeDecodeError:
            return False
    if "mtime" in headers:
        member.mtime = float(headers["mtime"])
    if "path" in headers:
        member.name = headers["path"].rstrip("/")
    member.linkname = headers.get("linkpath", member.linkname)
    return True

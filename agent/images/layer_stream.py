"""Reads the bytes and tar headers of an untrusted layer, inside `agent.images.unpack`."""

import hashlib
import re
import tarfile
import zlib
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final, cast

CHUNK: Final = 1 << 18
_MAX_HEADER: Final = 1 << 20
_GZIP: Final = b"\x1f\x8b"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
# The header of a file, link or extension as tarfile, GNU tar and Go write it: name, mode, uid,
# gid, size, time, checksum, type, link, and the prefix of the name.
_PLAIN_HEADER: Final = re.compile(
    rb"(.{100})([0-7]{7})\0([0-7]{7})\0([0-7]{7})\0([0-7]{11})\0([0-7]{11})\0([0-7]{6})\0 "
    rb"([012xLK])(.{100}).{72}(?:\0{16}|0{7}\x000{7}\0)(.{155}).{12}",
    re.DOTALL,
)


class Refused(Exception):
    """The layer is malicious or broken; the message says how."""


class LayerStream:
    """The byte stream of a layer: decompresses it, limits its size, and computes its diff id.

    tarfile reads it like a file that seeks only forward. `finish` reads the rest, because the
    diff id covers the whole stream.
    """

    def __init__(self, source: Iterator[bytes], max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._diff = hashlib.sha256()
        self._chunk = b""
        self._start = self._position = self.total = 0  # `_chunk` is from `_start` to `total`
        first = b""
        while len(first) < len(_ZSTD) and (more := next(source, b"")):
            first += more
        if first.startswith(_ZSTD):
            raise Refused("it is compressed with zstd, which is not supported: use gzip")
        chunks = chain((first,), source)
        self._chunks = _gunzip(chunks) if first.startswith(_GZIP) else chunks

    def read(self, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end."""
        at = self._position - self._start
        data = self._chunk[at : at + size]
        while len(data) < size and self._next_chunk():
            data += self._chunk[: size - len(data)]
        self._position += len(data)
        return data

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> None:
        if position < self._position:
            raise tarfile.StreamError("seeking backwards is not allowed")
        while position > self.total:
            if not self._next_chunk():
                position = self.total
        self._position = position

    def finish(self) -> None:
        """Read to the end. Only zeros may follow the end of the archive."""
        while chunk := self.read(CHUNK):
            if chunk.count(0) != len(chunk):
                raise Refused("there is data after the end of the archive")

    def diff_id(self) -> str:
        return "sha256:" + self._diff.hexdigest()

    def _next_chunk(self) -> bytes:
        self._start, self._chunk = self.total, next(self._chunks, b"")
        self.total += len(self._chunk)
        if self.total > self._max_bytes:
            raise Refused(f"it unpacks to more than {self._max_bytes} bytes")
        self._diff.update(self._chunk)
        return self._chunk


def _gunzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress all gzip members in chunks, so a gzip bomb cannot exhaust memory."""
    chunk = b""
    while chunk := chunk or next(chunks, b""):
        member: Any = zlib.decompressobj(wbits=31)
        while not member.eof:
            if not chunk:
                raise Refused("its gzip stream ends early")
            yield from _inflate(member, chunk)
            chunk = member.unused_data if member.eof else next(chunks, b"")


def _inflate(member: Any, chunk: bytes) -> Iterator[bytes]:
    while chunk and not member.eof:
        try:
            plain = member.decompress(chunk, 4 * CHUNK)
        except zlib.error as error:
            raise Refused(f"its gzip stream is broken: {error}") from error
        if plain:
            yield plain
        chunk = member.unconsumed_tail


class Member(tarfile.TarInfo):
    """A tar header that raises on corruption, which tarfile would treat as the end."""

    @classmethod
    def fromtarfile(  # type: ignore[explicit-override]  # `override` is no part of 3.11's typing
        cls, tarfile_: tarfile.TarFile
    ) -> "Member":
        try:
            return super().fromtarfile(tarfile_)
        except (tarfile.EOFHeaderError, tarfile.EmptyHeaderError):  # type: ignore[attr-defined]
            raise
        except tarfile.HeaderError as error:
            raise Refused(f"its archive has a broken header: {error}") from error
        except (ValueError, LookupError, OverflowError) as error:
            raise Refused(f"its archive has an unreadable header: {error}") from error

    @classmethod
    def frombuf(  # type: ignore[explicit-override]  # `override` is no part of 3.11's typing
        cls, buf: bytes | bytearray, encoding: str, errors: str
    ) -> "Member":
        return cls._from_plain(buf, encoding, errors) or super().frombuf(buf, encoding, errors)

    @classmethod
    def _frombuf(
        cls, buf: bytes | bytearray, encoding: str, errors: str, **options: bool
    ) -> "Member":
        """Newer Pythons, also Debian 13's, call this instead of `frombuf`."""
        member = cls._from_plain(buf, encoding, errors)
        return member or super()._frombuf(buf, encoding, errors, **options)  # type: ignore[misc]

    @classmethod
    def _from_plain(cls, buf: bytes | bytearray, encoding: str, errors: str) -> "Member | None":
        """Parse a plain header in one match; tarfile takes five times as long.

        That leaves out the names of owner and group, which unpacking does not use.
        """
        plain = _PLAIN_HEADER.fullmatch(buf)
        if plain is None:
            return None
        name, mode, uid, gid, size, mtime, checksum, kind, link, prefix = plain.groups()
        # The low half of an Adler-32 is the sum of the bytes, modulo more than 256 can reach.
        halves = (
            zlib.adler32(buf[:148] + b"        " + buf[156:256], 0),
            zlib.adler32(buf[256:], 0),
        )
        if int(checksum, 8) != (halves[0] & 0xFFFF) + (halves[1] & 0xFFFF):
            return None
        member = cls(name.partition(b"\0")[0].decode(encoding, errors))
        member.mode, member.uid, member.gid = int(mode, 8), int(uid, 8), int(gid, 8)
        member.size, member.mtime, member.type = int(size, 8), int(mtime, 8), kind
        if link[0]:
            member.linkname = link.partition(b"\0")[0].decode(encoding, errors)
        if prefix[0] and kind not in tarfile.GNU_TYPES:
            directory = prefix.partition(b"\0")[0].decode(encoding, errors)
            member.name = f"{directory}/{member.name}"
        return member

    def _proc_pax(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._check_size()._call_tarfile("_proc_pax", tarfile_)

    def _proc_gnulong(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._check_size()._call_tarfile("_proc_gnulong", tarfile_)

    def _call_tarfile(self, method: str, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return cast("tarfile.TarInfo", getattr(super(), method)(tarfile_))

    def _check_size(self) -> "Member":
        """Reject large extended headers: tarfile reads them into memory whole."""
        if not 0 <= self.size <= _MAX_HEADER:
            raise Refused(f"its archive has a header of {self.size} bytes")
        return self

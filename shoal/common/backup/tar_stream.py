"""Reads a tar stream from a backup, so that its entries can get other names."""

import os
import tarfile
from collections.abc import AsyncIterator

from shoal.model.errors import FailedPrecondition

_MAX_EXTENDED_BYTES = 16 << 20
"""A PAX header has a file's extended attributes."""


class TarStream:
    """Reads entries in turn. Call `content` for each one that `next_entry` returns."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    async def next_entry(self) -> tarfile.TarInfo | None:
        """Return the next header, without extended attributes. None follows restic's exit."""
        extended: dict[str, str] = {}
        try:
            while any(block := await self._read(tarfile.BLOCKSIZE)):
                entry = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
                if entry.type != tarfile.XHDTYPE:
                    return _extended(entry, extended)
                extended = await self._read_records(entry.size)
        except (tarfile.TarError, ValueError) as error:
            raise FailedPrecondition(f"cannot read restic's archive: {error}") from error
        async for _ in self._chunks:
            continue
        return None

    def content(self, entry: tarfile.TarInfo) -> AsyncIterator[memoryview]:
        """Yield an entry's content with its padding."""
        return self._pieces(_padded(entry.size))

    async def _read_records(self, size: int) -> dict[str, str]:
        if size > _MAX_EXTENDED_BYTES:
            raise ValueError("a header is too large")
        return _records((await self._read(_padded(size)))[:size])

    async def _read(self, size: int) -> bytes:
        return b"".join([piece async for piece in self._pieces(size)])

    async def _pieces(self, size: int) -> AsyncIterator[memoryview]:
        while size:
            if not self._rest:
                self._rest = memoryview(await anext(self._chunks, b""))
            if not self._rest:
                raise FailedPrecondition("restic's archive ends too early")
            piece, self._rest = self._rest[:size], self._rest[size:]
            size -= len(piece)
            yield piece


def _padded(size: int) -> int:
    return size + -size % tarfile.BLOCKSIZE


def _records(data: bytes) -> dict[str, str]:
    """Parse the records of a PAX header, each of which is `LENGTH KEY=VALUE` and a newline."""
    records, start = {}, 0
    while start < len(data):
        space = data.index(b" ", start)
        if (end := start + int(data[start:space])) <= space:
            raise ValueError("a header has an invalid length")
        key, _, value = data[space + 1 : end - 1].partition(b"=")
        records[os.fsdecode(key)], start = value.decode(errors="surrogateescape"), end
    return records


def _extended(entry: tarfile.TarInfo, records: dict[str, str]) -> tarfile.TarInfo:
    if entry.type not in (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE):
        raise ValueError(f"an entry has the type {entry.type!r}")
    entry.name = records.get("path", entry.name).rstrip("/")
    entry.linkname = records.get("linkpath", entry.linkname)
    entry.size = int(records.get("size", entry.size))
    entry.uid = int(records.get("uid", entry.uid))
    entry.gid = int(records.get("gid", entry.gid))
    entry.mtime = int(float(records.get("mtime", entry.mtime)))
    entry.uname = entry.gname = ""  # restic has the names of the node, not of the container
    return entry

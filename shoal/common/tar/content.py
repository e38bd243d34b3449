"""Writes the content of an archive's member to a new file."""

import os
import tarfile
from collections.abc import Callable
from typing import Final

from shoal.common.tar.reader import ArchiveReader

_CHUNK: Final = 1 << 16
_HOLE: Final = bytes(_CHUNK)


def write_content(
    archive: ArchiveReader,
    member: tarfile.TarInfo,
    file: int,
    count: Callable[[int], None] = lambda size: None,
) -> None:
    """Write to an empty file; `count` gets the bytes.

    Most archives do not say where a file had holes, so each long run of zeros becomes one.
    """
    content, done = archive.content(member), 0
    while done < member.size:
        if not (data := content.read(min(member.size - done, _CHUNK))):
            raise tarfile.ReadError("unexpected end of data")
        if data != _HOLE:
            _write_all(file, data, done)
        elif done + _CHUNK == member.size:
            os.ftruncate(file, member.size)
        done += len(data)
        count(len(data))


def _write_all(file: int, data: bytes, offset: int) -> None:
    while data:
        written = os.pwrite(file, data, offset)
        data, offset = data[written:], offset + written

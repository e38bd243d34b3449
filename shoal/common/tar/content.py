"""Writes the content of an archive's member to a new file."""

import tarfile
from collections.abc import Callable
from typing import Final

from shoal.common.sparse_files import SparseWriter
from shoal.common.tar.reader import ArchiveReader

_CHUNK: Final = 1 << 16


def write_content(
    archive: ArchiveReader,
    member: tarfile.TarInfo,
    file: int,
    count: Callable[[int], None] = lambda size: None,
) -> None:
    """Write to an empty file; `count` gets the bytes.

    Most archives do not say where a file had holes, so each long run of zeros becomes one.
    """
    content, writer = archive.content(member), SparseWriter(file, _CHUNK)
    while writer.offset < member.size:
        if not (data := content.read(min(member.size - writer.offset, _CHUNK))):
            raise tarfile.ReadError("unexpected end of data")
        writer.write(data)
        count(len(data))
    writer.finish()

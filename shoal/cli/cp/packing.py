"""Reads local files as a tar stream. Blocking."""

import io
import os
import posixpath
import tarfile
from collections.abc import Callable, Iterator

from shoal.cli.binds.archive import END_OF_ARCHIVE
from shoal.model.errors import FailedPrecondition

_CHUNK = 1 << 18


def pack(source: str, name: str, skip: Callable[[str], None]) -> Iterator[bytes]:
    """Yield an archive that has `source` as `name`; without a name, only its content.

    `skip` gets the paths of sockets, devices and named pipes.
    """
    describer = tarfile.TarFile(fileobj=io.BytesIO(), mode="w")  # it remembers hard links
    waiting = [(source, name)]
    while waiting:
        path, name = waiting.pop()
        try:
            member: tarfile.TarInfo | None = describer.gettarinfo(path, name or ".")
            if not member or member.isdev():
                skip(path)
                continue
            if member.isdir():
                waiting += (
                    (posixpath.join(path, child), posixpath.join(name, child))
                    for child in sorted(os.listdir(path), reverse=True)
                )
            member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
            if member.isreg():
                yield from _file(path, member)
            elif name:
                yield member.tobuf()
        except OSError as error:
            raise FailedPrecondition(f"cannot read {path}: {error.strerror}") from error
    yield END_OF_ARCHIVE


def _file(path: str, member: tarfile.TarInfo) -> Iterator[bytes]:
    with open(path, "rb") as file:  # first, because the header makes the node delete its file
        data, left = member.tobuf(), member.size
        while chunk := file.read(min(left, _CHUNK)):
            data, left = data + chunk, left - len(chunk)
            if left:
                yield data
                data = b""
    if left:
        raise FailedPrecondition(f"{path} became shorter while it was copied")
    yield data + bytes(-member.size % tarfile.BLOCKSIZE)

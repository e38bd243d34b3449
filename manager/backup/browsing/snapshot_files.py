"""Lists and reads a path in one snapshot, with `restic ls` and `restic dump`.

Content goes to a function instead of being yielded: restic runs in task groups, which a
generator must not leave open while its reader waits for a client.
"""

import posixpath
import tarfile
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from datetime import datetime
from typing import NamedTuple

import msgspec

from manager.backup.storage.repository import Repository
from shoal.common.aio.pacing import Pace
from shoal.common.backup.tar_stream import TarStream
from shoal.common.line_buffer import LineBuffer
from shoal.common.tar.headers import padding
from shoal.model.api.backup_files import BackupFile, FileKind
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.go_file_mode import to_permissions

Write = Callable[[bytes | memoryview], Awaitable[None]]
AddFile = Callable[[BackupFile], Awaitable[None]]

_KINDS: dict[str, FileKind] = {"file": "file", "dir": "directory", "symlink": "symlink"}
_PERMISSIONS = 0o777


class _Line(msgspec.Struct, frozen=True):
    """A line of `restic ls --json`. The first describes the snapshot, and has no `path`."""

    path: str = ""
    type: str = ""
    size: int = 0
    mode: int = 0
    uid: int = 0
    gid: int = 0
    mtime: datetime | None = None


_decode_line = msgspec.json.Decoder(_Line).decode


class Survey(NamedTuple):
    """What a path holds.

    Attributes:
        top: the path itself.
        entries: the files, directories and symlinks below it.
        size: the bytes in it.
        special: the paths of the devices and named pipes directly in it. `restic dump` leaves
            out only the deeper ones, and makes empty files of these.
    """

    top: _Line
    entries: int
    size: int
    special: frozenset[str]

    @property
    def kind(self) -> FileKind:
        return _KINDS.get(self.top.type, "other")


class SnapshotPath(NamedTuple):
    """An absolute, normalized path in a snapshot."""

    repository: Repository
    snapshot: str
    path: str

    async def list_entries(self, add: AddFile) -> bool:
        """Pass on a directory's entries, or a file's own. Return whether the path exists."""
        exists = False
        async with aclosing(self._lines()) as lines:
            async for line in lines:
                exists = True
                if line.path != self.path or line.type != "dir":
                    await add(_described(line))
        return exists

    async def survey(self) -> Survey | None:
        """Read the directories below the path, and no file's content."""
        top, entries, size, special = None, 0, 0, set[str]()
        async with aclosing(self._lines("--recursive")) as lines:
            async for line in lines:
                size += line.size if line.type == "file" else 0
                if top is None:
                    top = line
                elif line.type in _KINDS:
                    entries += 1
                elif posixpath.dirname(line.path) == self.path:
                    special.add(line.path)
        return Survey(top, entries, size, frozenset(special)) if top else None

    async def _lines(self, *flags: str) -> AsyncGenerator[_Line]:
        buffer = LineBuffer()
        pace = Pace()
        async with self.repository.list_files(self.snapshot, self.path, *flags) as chunks:
            async for chunk in chunks:
                for text in buffer.feed(chunk):
                    try:
                        line = _decode_line(text)
                    except msgspec.MsgspecError as error:
                        raise FailedPrecondition(
                            f"cannot read restic's list of files: {error}"
                        ) from error
                    if f"{line.path}/".startswith(f"{self.path}/"):
                        yield line
                await pace.pause()

    async def write_content(self, survey: Survey, write: Write) -> None:
        """Write a file's bytes. The last ones follow only once restic has succeeded."""
        size, held = 0, b""
        async with self.repository.dump(self.snapshot, self.path) as chunks:
            async for chunk in chunks:
                if (size := size + len(chunk)) > survey.size:
                    break
                if held:
                    await write(held)
                held = chunk
        if size != survey.size:
            raise self._incomplete()
        await write(held)

    async def write_entries(self, survey: Survey, name: str, write: Write) -> None:
        """Write the path as tar entries named `name`, without the end of an archive."""
        await write(_header(survey, name))
        if survey.kind == "file":
            await self.write_content(survey, write)
            await write(padding(survey.size))
        else:
            await self._write_below(survey, name, write)

    async def _write_below(self, survey: Survey, name: str, write: Write) -> None:
        """`restic dump` exits with 0 after a directory that it cannot read, so count them."""
        entries = size = 0
        async with self.repository.dump(self.snapshot, self.path) as chunks:
            archive = TarStream(chunks)
            while entry := await archive.next_entry():
                path = "/" + entry.name.lstrip("/")
                if path in survey.special and not entry.size:
                    continue
                if not path.startswith(f"{self.path}/") or ".." in path.split("/"):
                    raise FailedPrecondition(f"restic's archive of {self.path} has {path!r}")
                entries, size = entries + 1, size + entry.size
                entry.name = name + path.removeprefix(self.path)
                await write(entry.tobuf(encoding="utf-8"))
                async for piece in archive.content(entry):
                    await write(piece)
        if entries < survey.entries or size != survey.size:
            raise self._incomplete()

    def _incomplete(self) -> FailedPrecondition:
        return FailedPrecondition(
            f"restic has read only a part of {self.path} from snapshot {self.snapshot[:8]} of"
            f" {self.repository.location}: try again, or choose another backup"
        )


def _described(line: _Line) -> BackupFile:
    return BackupFile(
        name=posixpath.basename(line.path),
        kind=_KINDS.get(line.type, "other"),
        size=line.size,
        mode=line.mode & _PERMISSIONS,
        modified_at=line.mtime,
    )


def _header(survey: Survey, name: str) -> bytes:
    entry, top = tarfile.TarInfo(name), survey.top
    entry.mode, entry.uid, entry.gid = to_permissions(top.mode), top.uid, top.gid
    entry.mtime = int(top.mtime.timestamp()) if top.mtime else 0
    if survey.kind == "file":
        entry.size = survey.size
    else:
        entry.type = tarfile.DIRTYPE
    return entry.tobuf(encoding="utf-8")

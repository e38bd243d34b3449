"""Reads all files of a log as one sequence of bytes, while they are rotated and compressed.

Files stay open while they are read, so no rotation loses or repeats anything. Offsets count
from the start of the oldest file at the time when the log was opened. Called by `reader` and
`rotation`; blocking.
"""

import contextlib
import os
import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from msgspec import Struct

from agent.logs.compressed import CompressedFile
from agent.logs.lines import HEADER_BYTES, RECORD, TIME_BYTES, utc
from shoal.common.linux.checked_reads import DamagedFile, read_checked

LOG = "log"
CUT = "cut"
COMPRESSED = ".gz"
_ROTATED = re.compile(r"log\.(\d+)(\.gz)?")


class PlainFile:
    """A log file as conmon writes it."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.inode = os.fstat(file.fileno()).st_ino

    @property
    def size(self) -> int:
        """The current size; it may grow."""
        return os.fstat(self._file.fileno()).st_size

    def read(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes from `offset`; fewer at the end."""
        return os.pread(self._file.fileno(), length, offset)

    def close(self) -> None:
        self._file.close()


File = PlainFile | CompressedFile


class _FileAt(Struct, frozen=True):
    """An open file, and the offset in the log where it starts."""

    start: int
    file: File


class OpenLog:
    """All open files of one log."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: list[_FileAt] = []
        for file in _open_all(directory):
            self._append(file)
        self.truncated_streams = self._truncated_streams()

    @property
    def end(self) -> int:
        """The offset after the last byte written so far."""
        return self._files[-1].start + self._files[-1].file.size if self._files else 0

    def read(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes from `offset`; fewer at the end of a file."""
        if not self._files:
            return b""
        file_at = self._files[self._index(offset)]
        return file_at.file.read(offset - file_at.start, length)

    def file_start(self, offset: int) -> int:
        """Return the start of the file that contains `offset`; a record always starts there."""
        return self._files[self._index(offset)].start if self._files else 0

    def close_before(self, before: int) -> None:
        """Close files that end before an offset: followers must not keep deleted files open."""
        while len(self._files) > 1 and self._files[1].start <= before:
            self._files.pop(0).file.close()

    @property
    def open_files(self) -> int:
        return len(self._files)

    def open_next(self) -> bool:
        """Open the file after the newest open one; return False if there is none."""
        known = self._files[-1].file if self._files else None
        newest = _inode(self._directory / LOG)
        if isinstance(known, PlainFile) and known.inode == newest:
            return False
        following = _open_next_after(self._directory, known, has_current=bool(newest))
        if following is None:
            return False
        self._append(following)
        return True

    def close(self) -> None:
        for file_at in self._files:
            file_at.file.close()
        self._files.clear()

    def _index(self, offset: int) -> int:
        return max(0, bisect_right(self._files, offset, key=lambda file_at: file_at.start) - 1)

    def _append(self, file: File) -> None:
        self._files.append(_FileAt(self.end, file))

    def _truncated_streams(self) -> set[str]:
        """Return the streams whose first line has lost its beginning by rotation."""
        try:
            inode, streams = read_checked(self._directory / CUT, _parse_cut)
        except FileNotFoundError, DamagedFile:  # then a partial first line is shown
            return set()
        oldest = self._files[0].file.inode if self._files else 0
        return streams if inode == oldest else set()


def _parse_cut(content: bytes) -> tuple[int, set[str]]:
    inode, *streams = content.decode().split()
    return int(inode), set(streams)


def rotated_files(directory: Path) -> list[tuple[int, Path]]:
    """Return the rotated files with their numbers, oldest first."""
    found = [
        (int(match.group(1)), path)
        for path in directory.iterdir()
        if (match := _ROTATED.fullmatch(path.name)) is not None
    ]
    return sorted(found, reverse=True)


def open_file(path: Path) -> File:
    """Open one file of a log."""
    file = path.open("rb", buffering=0)
    try:
        return CompressedFile(file) if path.suffix == COMPRESSED else PlainFile(file)
    except BaseException:
        file.close()
        raise


def is_same(one: File, other: File) -> bool:
    """Whether two files have the same content, compressed or not.

    The inode is not enough: it may be reused after its file was compressed and deleted.
    """
    if one.inode != other.inode:
        return False
    both_plain = isinstance(one, PlainFile) and isinstance(other, PlainFile)
    return both_plain or one.read(0, TIME_BYTES) == other.read(0, TIME_BYTES)


def _open_all(directory: Path) -> list[File]:
    """Open all files, oldest first; try again if a rotation happens meanwhile."""
    while True:
        names = [path for _, path in rotated_files(directory)]
        inode = _inode(directory / LOG)
        with _opened_files([*names, directory / LOG]) as files:
            unchanged = names == [path for _, path in rotated_files(directory)]
            if unchanged and inode == _inode(directory / LOG):
                kept = list(_without_duplicates(files))
                files[:] = [file for file in files if file not in kept]
                return kept


def _open_next_after(directory: Path, known: File | None, *, has_current: bool) -> File | None:
    """Open the file after `known`, or the oldest file if rotation has deleted `known`.

    Without a current file, a removal may have deleted `known` and left older files; so only a
    file that starts later counts.
    """
    try:
        files = _open_all(directory)
    except FileNotFoundError:
        return None
    try:
        index = next((n for n, file in enumerate(files) if known and is_same(file, known)), -1)
        if index < 0 and known and not has_current:
            start = _first_time(known)
            later = (n for n, file in enumerate(files) if start and _first_time(file) > start)
            index = next(later, len(files)) - 1
        return files.pop(index + 1) if index + 1 < len(files) else None
    finally:
        for file in files:
            file.close()


def _first_time(file: File) -> str:
    """Return the time of the file's first record; "" if it starts with none."""
    record = RECORD.match(b"\n" + file.read(0, HEADER_BYTES))
    return utc(record["time"]) if record else ""


@contextlib.contextmanager
def _opened_files(paths: Iterable[Path]) -> Iterator[list[File]]:
    """Open the files that exist; on exit, close those still in the list."""
    files: list[File] = []
    try:
        for path in paths:
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                files.append(open_file(path))
        yield files
    finally:
        for file in files:
            file.close()


def _without_duplicates(files: Iterable[File]) -> Iterator[File]:
    """Skip a file's second copy, which exists while the file is being compressed."""
    before: File | None = None
    for file in files:
        if before is None or not is_same(before, file):
            yield file
        before = file


def _inode(path: Path) -> int:
    """Return the file's inode, 0 if it does not exist."""
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return 0

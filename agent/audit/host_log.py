"""This host's audit log: lines of JSON in two files of limited size."""

from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import BinaryIO

import msgspec
import structlog

from shoal.common.aio.pacing import paced
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, check_start
from shoal.model.access.audit import Entry, Selection, bounded
from shoal.model.objects import EPOCH

_log = structlog.get_logger(__name__)

FILE_BYTES = 4 << 20
_MAX_UNWRITTEN = 1000


class _OldPart(msgspec.Struct):
    """The part of a log file already scanned: its size and its newest entry's time."""

    size: int = 0
    newest: datetime = EPOCH


class HostLog:
    """Appends and reads audit entries. Buffers new entries in memory while the disk is full."""

    def __init__(self, directory: Path) -> None:
        self._current = directory / "actions.jsonl"
        self._previous = directory / "actions.1.jsonl"
        self._unwritten: deque[bytes] = deque(maxlen=_MAX_UNWRITTEN)
        self._old = defaultdict[Path, _OldPart](_OldPart)
        self.appended = 0

    def set_aside_damaged(self, damaged: DamagedFiles) -> None:
        """Make room for new entries if a file is unreadable, or is no audit log."""
        for path in (self._previous, self._current):
            try:
                check_start(path, b"\n{")
            except DamagedFile as damage:
                damaged.set_aside(damage, "`shoal audit` no longer shows its entries.")

    def append(self, entry: Entry) -> None:
        line = msgspec.json.encode(bounded(entry))
        self._unwritten.append(line)
        self.appended += 1
        try:
            while self._unwritten:
                self._write(self._unwritten[0])
                self._unwritten.popleft()
        except OSError as error:
            _log.warning("audit entry not stored yet", entry=line.decode(), reason=str(error))

    def _write(self, line: bytes) -> None:
        if not self._current.exists():
            self._current.parent.mkdir(mode=0o700, exist_ok=True)
            self._old.clear()
        elif self._current.stat().st_size + len(line) >= FILE_BYTES:
            self._current.replace(self._previous)
            self._old.clear()
        with self._current.open("ab") as file:
            # The line break comes first, since a power cut may have left half a line.
            file.write(b"\n" + line)

    async def read(self, selection: Selection) -> list[Entry]:
        """Return the newest selected entries."""
        with ExitStack() as stack:
            paths = [path for path in (self._previous, self._current) if path.exists()]
            files = [(stack.enter_context(path.open("rb")), self._old[path]) for path in paths]
            entries = chain(
                *(_entries(file, old, selection.since or EPOCH) for file, old in files),
                *map(_decoded, self._unwritten),
            )
            found: list[Entry] = []
            async for entry in paced(entries):
                if selection.matches(entry):
                    found.append(entry)
                if len(found) > 2 * selection.limit:
                    found = selection.newest(found)
        return selection.newest(found)


def _entries(file: BinaryIO, old: _OldPart, since: datetime) -> Iterator[Entry]:
    """Yield a file's entries, skipping the part known to be older than `since`."""
    at, newest = (old.size, old.newest) if old.newest < since else (0, EPOCH)
    file.seek(at)
    for line in file:
        at += len(line)
        for entry in _decoded(line):
            newest = max(newest, entry.time)
            if newest < since:
                old.size, old.newest = at, newest
            yield entry


def _decoded(line: bytes) -> Iterator[Entry]:
    try:
        yield msgspec.json.decode(line, type=Entry)
    except msgspec.DecodeError, UnicodeError:
        return  # half a line

"""Keeps the copies' saved states on disk, in a way that works when the disk is full.

A primary must save a record before it goes on without the other copy, and a secondary before it
takes over. So a state is overwritten in place, in blocks that its files already own. It is
written to two files in turn, each with a checksum: a power cut damages at most one of them.
"""

import asyncio
import os
import zlib
from pathlib import Path

import msgspec
import structlog

from agent.replication.saved_state import SavedState
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_checked
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import sync_directory
from shoal.model.api.host_problems import Remedy
from shoal.model.errors import Internal

_log = structlog.get_logger(__name__)

_SUFFIXES = (".1", ".2")
_BLOCK = 4096
_EFFECT = (
    "The node keeps its copy of that replicated volume, but does not use it until a manager"
    " sends the volume's record."
)
_RECONNECT = Remedy(label="Check that the node reaches a manager", command="shoal doctor")


class DiskStateStore:
    """The `StateStore` of a real node: the files `<uid>.1` and `<uid>.2` in a directory."""

    def __init__(self, directory: Path, damaged: DamagedFiles | None = None) -> None:
        self._directory = directory
        self._damaged = damaged or DamagedFiles(directory, directory)
        self._lost: set[str] = set()

    async def load(self) -> list[SavedState]:
        try:
            return await asyncio.to_thread(self._load)
        except OSError as error:
            raise Internal(f"cannot read {error.filename}: {error.strerror}") from error

    async def save(self, state: SavedState) -> None:
        try:
            await asyncio.to_thread(self._save, state)
        except OSError as error:
            raise Internal(f"cannot write to {self._directory}: {error.strerror}") from error

    async def remove(self, uid: str) -> None:
        try:
            await asyncio.to_thread(self._remove, uid)
        except OSError as error:
            raise Internal(f"cannot delete {error.filename}: {error.strerror}") from error

    def _files(self, uid: str) -> list[Path]:
        return [self._directory / f"{uid}{suffix}" for suffix in _SUFFIXES]

    def _load(self) -> list[SavedState]:
        states = []
        for uid in sorted({file.stem for file in matching(self._directory, "*.[12]")}):
            files = self._files(uid)
            first, second = map(self._read, files)
            if (state := first or second) is None:
                self._lost.add(uid)
                for file in filter(os.path.lexists, files):
                    damage = DamagedFile(file, "it has no valid state")
                    self._damaged.report(damage, _EFFECT, (_RECONNECT,))
                continue
            states.append(state)
            if first != second:  # else the next damaged write would undo this state
                try:
                    _repair(files[1 if first else 0], _encode(state))
                except OSError as error:
                    _log.error("saved state not repaired", uid=uid, reason=str(error))
        return states

    def _read(self, file: Path) -> SavedState | None:
        """Return the state in a file; None if that is missing or damaged."""
        try:
            return read_checked(file, _decode)
        except FileNotFoundError:
            return None
        except DamagedFile as damage:
            _log.warning("saved state is damaged", path=str(file), reason=damage.cause)
            return None

    def _save(self, state: SavedState) -> None:
        if not self._directory.is_dir():
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            sync_directory(self._directory.parent)
        uid = state.record.uid
        for file in self._files(uid):
            if uid in self._lost:
                _repair(file, _encode(state))
                self._damaged.intact(file)
            else:
                _overwrite(file, _encode(state))
        self._lost.discard(uid)

    def _remove(self, uid: str) -> None:
        for file in self._files(uid):
            delete_damaged(file)
        if self._directory.is_dir():
            sync_directory(self._directory)


def _encode(state: SavedState) -> bytes:
    content = msgspec.json.encode(state)
    return b"%08x %s\n" % (zlib.crc32(content), content)


def _decode(line: bytes) -> SavedState:
    checksum, _, content = line.partition(b"\n")[0].partition(b" ")
    if not content or checksum != b"%08x" % zlib.crc32(content):
        raise ValueError("wrong checksum")
    return msgspec.json.decode(content, type=SavedState)


def _repair(file: Path, content: bytes) -> None:
    """Overwrite a file, or replace it if the disk cannot read it."""
    try:
        read_checked(file, bytes)
    except FileNotFoundError, DamagedFile:
        delete_damaged(file)
    _overwrite(file, content)


def _overwrite(file: Path, content: bytes) -> None:
    """Write over a file's start. A new file gets a spare block, for a state that grows."""
    with open(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as target:
        size = os.fstat(target.fileno()).st_size
        target.write(content.ljust(size or len(content) + _BLOCK))
        target.flush()
        os.fsync(target.fileno())
    if not size:
        sync_directory(file.parent)

"""Stores a volume's seed record beside its files, where no archive includes it. Blocking.

The file is one line of JSON, the summary, and then the entries as MessagePack, because file
names need not be UTF-8.
"""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec
import structlog

from agent.disk import state_files
from agent.disk.tree_removal import remove_tree_if_possible
from agent.volumes.image_content import is_empty
from agent.volumes.seeding.entries import Entry
from agent.volumes.seeding.record import Record, Seed, Summary
from shoal.common.linux.checked_reads import (
    DamagedFile,
    delete_damaged,
    is_damage,
    read_checked,
    read_json,
)
from shoal.common.linux.synced_files import sync_directory

_log = structlog.get_logger(__name__)


class _Entries(msgspec.Struct):
    files: Mapping[bytes, Entry]
    pending: Mapping[bytes, Entry | None]
    rewritten: list[bytes]


class RecordFile:
    """Reads and writes the seed record of the volume whose files are in `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._file = root.with_name("seed-record")
        self._origin = root.with_name("seed-origin")
        self.originals = root.with_name("seed-originals")

    def summary(self) -> Summary | None:
        """Return the summary; None if it is missing or describes another directory."""
        summary = self._summary()
        return summary if summary and summary.inode == self._root.stat().st_ino else None

    def _summary(self) -> Summary | None:
        try:
            with self._file.open("rb") as file:
                return msgspec.json.decode(file.readline(), type=Summary)
        except FileNotFoundError:
            return None
        except (ValueError, OSError) as error:
            if isinstance(error, OSError) and not is_damage(error):
                raise
            _log.warning("seed record is damaged", path=str(self._file), reason=str(error))
            return None

    def load(self) -> Record | None:
        if (summary := self.summary()) is None:
            return None
        try:
            entries = read_checked(self._file, _parse_entries)
        except DamagedFile as error:
            _log.warning("seed record is damaged", path=str(self._file), reason=str(error))
            return None
        return Record(
            summary=summary,
            files=_decoded(entries.files),
            pending=_decoded(entries.pending),
            rewritten=frozenset(map(os.fsdecode, entries.rewritten)),
        )

    def save(self, record: Record) -> None:
        rewritten = [os.fsencode(path) for path in record.rewritten]
        entries = _Entries(_encoded(record.files), _encoded(record.pending), rewritten)
        self._write(record.summary, msgspec.msgpack.encode(entries))

    def save_summary(self, summary: Summary) -> None:
        self._write(summary, self._file.read_bytes().partition(b"\n")[2])

    def last_seed(self) -> Seed | None:
        """Return the last seed applied to the volume, here or before it was moved."""
        if (summary := self.summary()) is not None:
            return summary.applied
        try:
            return read_json(self._origin, Seed)
        except FileNotFoundError:
            return None
        except DamagedFile as damage:  # it still shows that the volume has been filled
            _log.warning("seed record is damaged", path=str(self._origin), reason=damage.cause)
            return Seed()

    def save_origin(self, seed: Seed) -> None:
        state_files.replace(self._origin, msgspec.json.encode(seed))

    def keep_origin(self) -> None:
        """Note the last seed for a copy of the directory, where the record is not valid."""
        summary = self._summary()
        if summary is not None and summary.applied != Seed() and not is_empty(self._root):
            self.save_origin(summary.applied)

    def delete_originals(self) -> None:
        if self.originals.exists():
            remove_tree_if_possible(self.originals)

    def delete(self) -> None:
        self.delete_originals()
        delete_damaged(self._origin)
        delete_damaged(self._file)
        sync_directory(self._file.parent)

    def _write(self, summary: Summary, body: bytes) -> None:
        if self._file.is_dir():
            delete_damaged(self._file)
        state_files.replace(self._file, msgspec.json.encode(summary) + b"\n" + body)
        sync_directory(self._file.parent)


def _parse_entries(content: bytes) -> _Entries:
    return msgspec.msgpack.decode(content.partition(b"\n")[2], type=_Entries)


def _encoded[T](entries: Mapping[str, T]) -> dict[bytes, T]:
    return {os.fsencode(path): entry for path, entry in entries.items()}


def _decoded[T](entries: Mapping[bytes, T]) -> dict[str, T]:
    return {os.fsdecode(path): entry for path, entry in entries.items()}

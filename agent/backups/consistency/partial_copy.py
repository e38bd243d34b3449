"""Copies some files of a volume, and notes what else their directories hold.

`view_program` shows each such directory as it was at the last pass: with the copies, and with
the other entries mounted from the volume. A store thus has no file from a later time, and lacks
none that it has deleted since. A *frozen* directory is shown like that without any copy, so
that a rename cannot hide an entry from the reader.
"""

import asyncio
import json
import os
import stat
import threading
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import islice
from pathlib import Path

import msgspec

from agent.backups.consistency.changes import Skip, Wanted
from agent.backups.consistency.contents import Stopped, clone, opened, update_copy
from agent.backups.consistency.instant_copy import (
    PAUSE_SECONDS,
    SETTLED_SECONDS,
    Pause,
    copy_instant,
    guarding_room,
)
from agent.backups.databases.detection import below
from agent.disk.change_times import CLOCK_LAG_NS, settle, stamp_of
from agent.disk.file_ids import file_id
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import monotonic
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.room import CopySize

_MAX_ENTRIES = 10_000
"""Each is a mount. Past this many, a directory stays live, and the copies cover its files."""
_LISTINGS = 4
"""An entry that moves can escape one listing, but hardly all of them."""


class _Metadata(msgspec.Struct, frozen=True):
    status: os.stat_result
    attributes: dict[str, bytes]


class _Listing(msgspec.Struct, frozen=True):
    """A directory. Without `metadata`, it has too many entries to list the `others`."""

    metadata: _Metadata | None
    copied: dict[str, _Metadata]
    others: dict[str, os.stat_result]


class PartialCopy:
    """A `Copy` of the files `paths`, and of the `wanted` ones beside them, in `target`.

    Args:
        frozen: further directories to show, as far as their entries fit, in this order.
        began_ns: the view follows the renames only of entries that are older than this.
    """

    def __init__(
        self,
        volume: Path,
        target: Path,
        paths: Iterable[str],
        wanted: Wanted,
        skips: Skip,
        frozen: Sequence[str],
        began_ns: int,
    ) -> None:
        self._volume = volume
        self._target = target
        self._names: dict[str, set[str]] = defaultdict(set)
        for parent, name in map(os.path.split, paths):
            self._names[parent].add(name)
        self._frozen = [path for path in frozen if path not in self._names]
        self._began_ns = began_ns
        self._wanted = wanted
        self._skips = skips
        self._listings: dict[str, _Listing] = {}
        self._frozen_listings: dict[str, _Listing] = {}
        self._mounted = set[int]()
        self._settled: dict[int, int] = {}
        self._has_changed = self._may_clone = self._is_paused = False
        self._stop = threading.Event()
        self._busy = threading.Lock()

    async def make(self, size: int, pause: Pause | None) -> int:
        """Copy about `size` bytes, or raise. Return the least ctime of later changes."""
        title = "a copy of the files that are rewritten"
        room = CopySize(expected=size, least=size)
        async with guarding_room(self._target, title, room), self._finishing():
            return await (self._without_pause() if pause is None else copy_instant(self, pause))

    async def list_directories(self) -> None:
        """Make a copy that has only frozen directories. That needs no pause."""
        async with self._finishing():
            for _ in range(_LISTINGS):
                await in_watched_thread(self._update, may_clone=False)

    async def rehearse(self) -> float:
        began = monotonic()
        await in_watched_thread(self._update, may_clone=True)
        return monotonic() - began

    async def complete(self) -> str:
        await in_watched_thread(self._update, may_clone=True, is_paused=True)
        if await in_watched_thread(self._is_current):
            return ""
        return "a process outside of the volume's containers writes to them"

    async def _without_pause(self) -> int:
        """Wait for two passes that find the same."""
        await self.rehearse()
        deadline = monotonic() + PAUSE_SECONDS
        while True:
            instant = time.time_ns() - CLOCK_LAG_NS
            if not await in_watched_thread(self._update, may_clone=False):
                return instant
            if monotonic() > deadline:
                raise FailedPrecondition("they never stopped changing")

    @asynccontextmanager
    async def _finishing(self) -> AsyncIterator[None]:
        """Finish the copy after the block's passes. No thread of a pass outlasts the block."""
        try:
            yield
            await uninterrupted(in_watched_thread(self._finish))
        finally:
            self._stop.set()
            await uninterrupted(asyncio.to_thread(self._await_pass))

    def _await_pass(self) -> None:
        with self._busy:
            return

    def _update(self, *, may_clone: bool, is_paused: bool = False) -> bool:
        """Make a pass. Return whether it has found anything other than the last one did.

        A file that is cloned is not compared, and counts as changed.
        """
        with self._busy:
            self._may_clone, self._is_paused = may_clone, is_paused
            before, self._listings, self._has_changed = self._listings, {}, False
            room = _MAX_ENTRIES
            for parent in sorted(self._names):
                with (
                    suppress(FileNotFoundError, NotADirectoryError),
                    below(self._volume, parent) as directory,
                ):
                    listing = self._copy_directory(parent, directory, room)
                    self._listings[parent] = listing
                    room -= len(listing.others)
            self._list_frozen(room)
            for copied_id in _copied_ids(before) - _copied_ids(self._listings):
                (self._target / str(copied_id)).unlink()
                self._settled.pop(copied_id, None)
            return self._has_changed or _entries(before) != _entries(self._listings)

    def _is_current(self) -> bool:
        """Whether no copied file has been written to since the last pass looked at it."""
        for parent, listing in self._listings.items():
            for name, copied in listing.copied.items():
                path = os.path.join(parent, name)
                with opened(self._volume, path, copied.status) as file:
                    if file is None or stamp_of(os.fstat(file)) != stamp_of(copied.status):
                        return False
        return True

    def shows_original(self, path: str, status: os.stat_result) -> bool:
        """Whether a reader of the view may get a file from the volume itself."""
        parent, name = os.path.split(path)
        if (listing := self._listings.get(parent)) is None or file_id(status) in self._mounted:
            return True
        return name in listing.others if listing.metadata else name not in listing.copied

    def shown_paths(self) -> dict[int, str]:
        """Return the path in the view of each entry of the last pass, by its `file_id`.

        A frozen directory that has moved during that pass is shown where its parent has it.
        """
        shown, frozen = self._listed_paths(), self._frozen_listings
        for parent in sorted(frozen, key=lambda path: path.count("/")):
            metadata = frozen[parent].metadata
            if metadata and (place := shown.get(file_id(metadata.status), parent)) != parent:
                for name, status in frozen[parent].others.items():
                    shown[file_id(status)] = os.path.join(place, name)
        return shown

    def _listed_paths(self) -> dict[int, str]:
        shown = {}
        for parent, listing in (self._listings | self._frozen_listings).items():
            copied = {name: file.status for name, file in listing.copied.items()}
            for name, status in (listing.others | copied).items():
                shown[file_id(status)] = os.path.join(parent, name)
        return shown

    def _list_frozen(self, room: int) -> None:
        """List the frozen directories. An entry that has escaped this pass keeps its place."""
        before, self._frozen_listings = self._frozen_listings, {}
        for parent in self._frozen:
            with (
                suppress(FileNotFoundError, NotADirectoryError),
                below(self._volume, parent) as directory,
            ):
                if (listing := self._copy_directory(parent, directory, room)).metadata:
                    self._frozen_listings[parent] = listing
                    room -= len(listing.others)
        shown = self._listed_paths()
        for parent, listing in self._frozen_listings.items():
            for name, status in list(listing.others.items()):
                is_single = status.st_nlink == 1 or stat.S_ISDIR(status.st_mode)
                if is_single and shown[file_id(status)] != os.path.join(parent, name):
                    del listing.others[name]  # it has moved, and was listed twice
            for name, status in before[parent].others.items() if parent in before else ():
                if file_id(status) not in shown and not self._is_paused:
                    listing.others.setdefault(name, status)

    def _copy_directory(self, parent: str, directory: int, room: int) -> _Listing:
        own = self._names.get(parent, set())
        with os.scandir(directory) as entries:
            names = [entry.name for entry in islice(entries, room + 1)]
        is_listed = len(names) <= room
        listing = _Listing(_metadata_of(directory) if is_listed else None, {}, {})
        for name in names if is_listed else own:
            if self._stop.is_set():
                raise Stopped
            path = os.path.join(parent, name)
            try:
                status = os.lstat(name, dir_fd=directory)
            except FileNotFoundError:
                continue
            is_wanted = name in own or (bool(own) and self._wanted(path, status))
            if is_wanted and stat.S_ISREG(status.st_mode) and not self._skips(path):
                with opened(self._volume, path, status) as file:
                    if file is not None:
                        listing.copied[name] = self._copy_file(file)
            elif is_listed:
                listing.others[name] = status
        return listing

    def _copy_file(self, file: int) -> _Metadata:
        status = (metadata := _metadata_of(file)).status
        if self._settled.get(file_id(status)) == stamp_of(status):
            return metadata
        if not self._is_paused and settle(file, status, SETTLED_SECONDS):
            self._settled[file_id(status)] = stamp_of(status)
        copy = os.open(self._target / str(file_id(status)), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            if self._may_clone and status.st_size and clone(file, copy):
                self._has_changed = True
            else:
                self._has_changed |= update_copy(file, copy, self._stop)
        finally:
            os.close(copy)
        return metadata

    def _finish(self) -> None:
        """Build the directories of the last pass, and write `view_program`'s plan."""
        kept: list[tuple[str, str, int]] = []
        covers: list[tuple[str, str]] = []
        listings = self._listings | self._frozen_listings
        for number, (parent, listing) in enumerate(sorted(listings.items())):
            (staged := self._target / f"directory-{number}").mkdir()
            for name, metadata in listing.copied.items():
                os.link(self._target / str(file_id(metadata.status)), staged / name)
                _apply(metadata, staged / name)
                if listing.metadata is None:
                    covers.append((f"{staged.name}/{name}", os.path.join(parent, name)))
            for name, status in listing.others.items():
                (Path.mkdir if stat.S_ISDIR(status.st_mode) else Path.touch)(staged / name)
                path = os.path.join(parent, name)
                entry_id = 0 if self._skips(path) else file_id(status)
                kept.append((path, f"{staged.name}/{name}", entry_id))
                self._mounted.add(entry_id)
            if listing.metadata is not None:
                _apply(listing.metadata, staged)
                covers.append((staged.name, parent))
        for copied_id in _copied_ids(self._listings):
            (self._target / str(copied_id)).unlink()
        plan = {
            "kept": kept,
            "covers": covers,
            "listed": {
                parent: file_id(listing.metadata.status)
                for parent, listing in listings.items()
                if listing.metadata is not None
            },
            "frozen": list(self._frozen_listings),
            "began_ns": self._began_ns,
        }
        (self._target / "plan.json").write_text(json.dumps(plan))

    def missed_entries(self) -> list[str]:
        """Return what was deleted or replaced beside the copies before the view was made."""
        file = self._target / "missed.json"
        missed: list[str] = json.loads(file.read_bytes()) if file.exists() else []
        return [path for path in missed if os.path.dirname(path) in self._listings]


def _copied_ids(listings: dict[str, _Listing]) -> set[int]:
    return {file_id(file.status) for one in listings.values() for file in one.copied.values()}


def _entries(listings: dict[str, _Listing]) -> set[tuple[str, str]]:
    return {
        (parent, name)
        for parent, listing in listings.items()
        for name in (*listing.copied, *listing.others)
    }


def _metadata_of(file: int) -> _Metadata:
    return _Metadata(os.fstat(file), {n: os.getxattr(file, n) for n in os.listxattr(file)})


def _apply(metadata: _Metadata, path: Path) -> None:
    """The owner comes first: a change of it drops capabilities and the set-ID bits."""
    status = metadata.status
    os.chown(path, status.st_uid, status.st_gid)
    os.chmod(path, stat.S_IMODE(status.st_mode))
    for name, value in metadata.attributes.items():
        os.setxattr(path, name, value)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))

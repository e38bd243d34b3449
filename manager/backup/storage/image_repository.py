"""A cluster's repository of apps: their images and definitions, and which backups need them.

A snapshot has one app's images, or its definition. A note `needs/TIME` lists the images that
the cluster's backups need from that time until the next note. The notes are at the destination,
not in the store, because a restored store knows nothing of the backups after its own.
"""

import asyncio
import re
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, aclosing
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from weakref import WeakValueDictionary

from msgspec.structs import replace

from manager.backup.storage.repository import Repository
from shoal.common.backup.file_names import parse_name
from shoal.common.backup.restic import Snapshot
from shoal.common.backup.storage import Storage

_FILE = "images.tar"
_KIND = "images"
_DEFINITION_FILE = "app.json"
_DEFINITION = "definition"
_TIME = r"\d{8}T\d{6}Z"
_TIME_FORMAT = "%Y%m%dT%H%M%SZ"

_locks = WeakValueDictionary[str, asyncio.Lock]()


def digests_in(snapshot: Snapshot) -> set[str]:
    """Return a snapshot's images: each is a tag `DIGEST=NAME`."""
    return {tag for tag in snapshot.tags if tag.startswith("sha256:")}


def names_in(snapshot: Snapshot) -> dict[str, str]:
    """Return a snapshot's images as `NAME@DIGEST`, by digest."""
    return {d: f"{snapshot.tags[d]}@{d}" for d in sorted(digests_in(snapshot))}


def _image_tags(names: Iterable[str]) -> dict[str, str]:
    return {digest: name for name, _, digest in (n.partition("@") for n in names)}


def newest_with(snapshots: Sequence[Snapshot], digests: Collection[str]) -> Snapshot | None:
    return next((s for s in reversed(snapshots) if digests_in(s).issuperset(digests)), None)


def sources_of(snapshots: Sequence[Snapshot], digests: Collection[str]) -> dict[str, Snapshot]:
    """Return the snapshot to load for each stored image: one for all, if there is one."""
    whole = newest_with(snapshots, digests)
    return {d: found for d in digests if (found := whole or newest_with(snapshots, [d]))}


def notes_in_use(notes: Iterable[str], backups: Collection[str]) -> set[str]:
    """Return the last note, and those that were valid at the time of a backup."""
    ordered = sorted(notes)
    return {*ordered[-1:]} | {
        note
        for note, following in pairwise(ordered)
        if any(note <= time < following for time in backups)
    }


class ImageRepository:
    """The apps of one cluster. `backup_prefix` begins the names of its backup files.

    A writer holds `lock`, so that no image is deleted between its lookup and its mention.
    """

    def __init__(
        self, repository: Repository, storage: Storage, folder: str, backup_prefix: str
    ) -> None:
        self.repository = repository
        self._storage = storage
        self._notes = f"{folder}/needs/"
        self._backup_prefix = backup_prefix
        self.location = repository.location
        self.lock = _locks.setdefault(self.location, asyncio.Lock())

    async def snapshots(self) -> list[Snapshot]:
        """Return the snapshots of images, the oldest first."""
        return (await self.contents())[1]

    async def contents(self) -> tuple[list[Snapshot], list[Snapshot]]:
        """Return the definitions, each with the time since which it holds, and the images."""
        found = await self.repository.snapshots() if await self.repository.exists() else []
        definitions = (
            replace(s, time=datetime.fromisoformat(s.tags["since"]))
            for s in found
            if s.tags.get("kind") == _DEFINITION
        )
        images = [s for s in found if s.tags.get("kind") == _KIND]
        return sorted(definitions, key=lambda snapshot: snapshot.time), images

    async def add(self, app: str, names: Iterable[str], archive: AsyncIterable[bytes]) -> None:
        await self._add(_FILE, archive, {"kind": _KIND, "app": app, **_image_tags(names)})

    async def add_definition(
        self,
        app: str,
        since: datetime,
        images: Iterable[str],
        content: bytes,
        tags: Mapping[str, str],
    ) -> None:
        """Store a definition. Its `images` stay as long as it does."""

        async def chunks() -> AsyncIterator[bytes]:
            yield content

        own = {"kind": _DEFINITION, "app": app, "since": since.isoformat()}
        await self._add(_DEFINITION_FILE, chunks(), {**tags, **own, **_image_tags(images)})

    async def _add(
        self, name: str, content: AsyncIterable[bytes], tags: Mapping[str, str]
    ) -> None:
        await self.repository.create_if_missing()
        await self.repository.add_file(name, content, tags)

    async def read_definition(self, snapshot: Snapshot) -> bytes:
        async with self.repository.read_file(snapshot, _DEFINITION_FILE) as chunks:
            return b"".join([chunk async for chunk in chunks])

    async def forget_definitions(self, definitions: Collection[Snapshot]) -> None:
        """Delete definitions, and the images that only they have needed."""
        if definitions:
            await self.repository.forget(definitions)
            await self._keep_only(await self._note_times())

    def archive(self, snapshot: Snapshot) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self.repository.read_file(snapshot, _FILE)

    async def note_needed(self, snapshots: Collection[str], now: datetime) -> None:
        """Record which snapshots the cluster's backups need from now on."""
        last = max(await self._note_times(), default="")
        if set(snapshots) == (await self._read_note(last) if last else set()):
            return
        if last:  # the clock may have been set back
            before = datetime.strptime(last, _TIME_FORMAT).replace(tzinfo=UTC)
            now = max(now, before + timedelta(seconds=1))

        async def content() -> AsyncIterator[bytes]:
            yield "".join(f"{snapshot}\n" for snapshot in sorted(snapshots)).encode()

        await self._storage.write(f"{self._notes}{now:{_TIME_FORMAT}}", content())

    async def expire(self) -> None:
        """Delete the snapshots that only deleted backups have needed."""
        if len(notes := await self._note_times()) <= 1:
            return
        files = filter(None, map(parse_name, await self._storage.names(self._backup_prefix)))
        kept = notes_in_use(notes, [f"{time:{_TIME_FORMAT}}" for _, time in files])
        if not (ended := set(notes) - kept):
            return
        await self._keep_only(kept)
        for note in ended:  # last, so that an interrupted cleanup is repeated
            await self._storage.delete(f"{self._notes}{note}")

    async def _keep_only(self, notes: Iterable[str]) -> None:
        """Delete the images that neither these notes nor any definition needs."""
        needed = {snapshot for note in notes for snapshot in await self._read_note(note)}
        definitions, images = await self.contents()
        for digests in map(digests_in, definitions):
            needed.update(source.id for source in sources_of(images, digests).values())
        await self.repository.forget(s for s in images if s.id not in needed)
        await self.repository.prune()

    async def _note_times(self) -> list[str]:
        names = (path.rpartition("/")[2] for path in await self._storage.sizes(self._notes))
        return [name for name in names if re.fullmatch(_TIME, name)]

    async def _read_note(self, time: str) -> set[str]:
        async with aclosing(self._storage.read(f"{self._notes}{time}")) as chunks:
            content = b"".join([chunk async for chunk in chunks])
        return set(content.decode(errors="replace").split())

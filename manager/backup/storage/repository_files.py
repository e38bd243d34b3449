"""The files of one restic repository in a `Storage`, laid out as restic's own backends do."""

import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import aclosing

import msgspec

from shoal.common.backup.directory import PARTIAL
from shoal.common.backup.storage import Storage
from shoal.model.errors import InvalidArgument

VOLUMES, APPS = "volumes/", "apps/"
CONFIG, DATA, INDEX, KEYS, LOCKS, SNAPSHOTS = (
    "config",
    "data",
    "index",
    "keys",
    "locks",
    "snapshots",
)
FILE_NAME = re.compile(r"[0-9a-f]{64}")
"""Every file but the config is named after the SHA-256 of its content."""
VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")
# COMPAT(stored 0.7): these releases stored a key for nodes, which no passphrase opens.
_NODE_USER = "shoal-node"
SHORT_ID = 8
_SIZE_NOTE = re.compile(r"/([0-9a-f]{8})-(\d{1,19})$")
_DOUBT_NOTE = re.compile(r"/([0-9a-f]{8})$")
_KEY_BYTES = 64 << 10


class _Key(msgspec.Struct, frozen=True):
    username: str = ""


class RepositoryFiles:
    """Files by restic's type and name. The config's name is empty."""

    def __init__(self, storage: Storage, volume: str, parent: str = VOLUMES) -> None:
        if not VOLUME_NAME.fullmatch(volume):
            raise InvalidArgument(f"{volume[:256]!r} is not the name of a local volume")
        self._storage = storage
        self.folder = f"{parent}{volume}"

    async def sizes(self, kind: str) -> dict[str, int]:
        """Return the sizes of all files of a type, by name."""
        found = await self._storage.sizes(f"{self.folder}/{kind}/")
        by_name = ((path.rpartition("/")[2], size) for path, size in found.items())
        return {name: size for name, size in by_name if FILE_NAME.fullmatch(name)}

    async def size(self, kind: str, name: str = "") -> int | None:
        """Return a file's size, or None if it does not exist."""
        path = self._path(kind, name)
        return (await self._storage.sizes(path)).get(path)

    async def all_sizes(self) -> dict[str, int]:
        """Return the size of every file in the folder, by its name in the storage."""
        return await self._storage.sizes(f"{self.folder}/")

    def read(
        self, kind: str, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes]:
        return self._storage.read(self._path(kind, name), offset, length)

    async def write(self, kind: str, name: str, content: AsyncIterable[bytes]) -> None:
        await self._storage.write(self._path(kind, name), content)

    async def write_key(self, content: bytes) -> str:
        """Return the key's name."""
        name = hashlib.sha256(content).hexdigest()
        await self.write(KEYS, name, _once(content))
        return name

    async def delete(self, kind: str, name: str) -> None:
        await self._storage.delete(self._path(kind, name))

    async def delete_unfinished(self) -> None:
        """Delete what a killed manager was writing. No job may be running."""
        for path in await self.all_sizes():
            if path.endswith(PARTIAL):
                await self._storage.delete(path)

    async def snapshot_sizes(self) -> dict[str, int]:
        """Return the recorded sizes by short snapshot ID. They are names of empty files."""
        notes = map(_SIZE_NOTE.search, await self._storage.sizes(f"{self.folder}/sizes/"))
        return {note[1]: int(note[2]) for note in notes if note}

    async def write_snapshot_size(self, snapshot_id: str, size: int) -> None:
        await self._storage.write(self._size_note(snapshot_id, size), _once(b""))

    async def delete_snapshot_size(self, snapshot_id: str, size: int) -> None:
        await self._storage.delete(self._size_note(snapshot_id, size))

    def _size_note(self, snapshot_id: str, size: int) -> str:
        name = f"/{snapshot_id[:SHORT_ID]}-{size}"
        if not _SIZE_NOTE.fullmatch(name):
            raise InvalidArgument(f"{snapshot_id[:64]!r} is not a snapshot of {size} bytes")
        return f"{self.folder}/sizes{name}"

    async def doubted_snapshots(self) -> set[str]:
        """Return their short IDs. The notes have no text, which would not be encrypted."""
        notes = map(_DOUBT_NOTE.search, await self._storage.sizes(f"{self.folder}/doubts/"))
        return {note[1] for note in notes if note}

    async def write_doubt(self, snapshot_id: str) -> None:
        await self._storage.write(self._doubt_note(snapshot_id), _once(b""))

    async def delete_doubt(self, snapshot_id: str) -> None:
        await self._storage.delete(self._doubt_note(snapshot_id))

    def _doubt_note(self, snapshot_id: str) -> str:
        if not _DOUBT_NOTE.fullmatch(name := f"/{snapshot_id[:SHORT_ID]}"):
            raise InvalidArgument(f"{snapshot_id[:64]!r} is not the ID of a snapshot")
        return f"{self.folder}/doubts{name}"

    async def passphrase_keys(self) -> dict[str, bytes]:
        """Return the key files that a passphrase may open, by name."""
        keys = {name: await self._read_small(KEYS, name) for name in await self.sizes(KEYS)}
        return {name: key for name, key in keys.items() if not _is_of_nodes(key)}

    async def keys_and_config(self) -> dict[str, bytes]:
        """Return the files that decide whether a passphrase opens the repository, by name."""
        return await self.passphrase_keys() | {CONFIG: await self._read_small(CONFIG, "")}

    async def _read_small(self, kind: str, name: str) -> bytes:
        async with aclosing(self.read(kind, name, 0, _KEY_BYTES)) as chunks:
            return b"".join([chunk async for chunk in chunks])

    def _path(self, kind: str, name: str) -> str:
        parts = (self.folder, kind, name[:2] if kind == DATA else "", name)
        return "/".join(filter(None, parts))


def _is_of_nodes(key: bytes) -> bool:
    try:
        return msgspec.json.decode(key, type=_Key).username == _NODE_USER
    except msgspec.MsgspecError:  # restic reports a damaged key
        return False


async def _once(content: bytes) -> AsyncIterator[bytes]:
    yield content

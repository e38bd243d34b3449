"""The record of what a partial copy contains, in an SQLite file beside it. Blocking.

A directory's listing is withdrawn before any of its entries changes, and stored afterwards.
A missing listing is rebuilt from the files, so a pass may be killed at any moment. Nothing is
synced during a pass, so after a reboot all listings are rebuilt.
"""

import os
import sqlite3
import stat
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from agent.volumes.moving import blocks
from agent.volumes.moving.directories import Directories, path_of
from agent.volumes.moving.messages import Digests, Listing, Location, Writer
from agent.volumes.moving.partial_copies import FILES
from shoal.common.linux.listings import matching

_SCHEMA = """
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA synchronous = OFF;
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS directories (path BLOB PRIMARY KEY, listing BLOB);
    CREATE INDEX IF NOT EXISTS withdrawn ON directories (path) WHERE listing IS NULL;
    INSERT OR IGNORE INTO directories VALUES (x'', NULL);
"""
_decode = msgspec.msgpack.Decoder(Listing).decode


def _key(path: Location) -> bytes:
    """Return a key that sorts as the path does."""
    return b"".join(name + b"\0" for name in path)


class Inventory:
    """The listings of the partial copy in `directory`, during one `boot` of the host."""

    def __init__(self, directory: Path, boot: int) -> None:
        self.files = directory / FILES
        self.files.mkdir(exist_ok=True)
        name = f"inventory-{boot:x}"
        for file in matching(directory, "inventory-*"):
            if not file.name.startswith(name):
                file.unlink()
        self._database = sqlite3.connect(directory / name, isolation_level=None)
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        self._database.close()

    def withdraw(self, path: Location) -> Listing:
        """Return a directory's listing, which counts as unknown until `store`."""
        query = "SELECT listing FROM directories WHERE path = ?"
        row = self._database.execute(query, (_key(path),)).fetchone()
        if row is None or row[0] is None:
            return Listing(path)
        self._put(path, None)
        return _decode(row[0])

    def store(self, listing: Listing) -> None:
        self._put(listing.path, msgspec.msgpack.encode(listing))

    def _put(self, path: Location, listing: bytes | None) -> None:
        self._database.execute("REPLACE INTO directories VALUES (?, ?)", (_key(path), listing))

    def add(self, path: Location) -> None:
        """Note a directory that exists."""
        query = "INSERT OR IGNORE INTO directories VALUES (?, NULL)"
        self._database.execute(query, (_key(path),))

    def forget(self, path: Location) -> None:
        """Forget a directory and all below it, before it is removed."""
        query = "DELETE FROM directories WHERE path >= ? AND path < ?"
        self._database.execute(query, (_key(path), _key(path)[:-1] + b"\1"))

    def listings(self) -> Iterator[Listing]:
        for (listing,) in self._database.execute(
            "SELECT listing FROM directories ORDER BY path"
        ):
            yield _decode(listing)

    def rebuild(self, output: Writer) -> None:
        """Replace each missing listing with one that describes the files as they are."""
        query = "SELECT path FROM directories WHERE listing IS NULL ORDER BY path LIMIT 1"
        with closing(Directories(str(self.files))) as directories:
            while row := self._database.execute(query).fetchone():
                path = tuple(row[0].split(b"\0")[:-1])
                listing = _read_listing(directories.open(path), path, output)
                for name in listing.directories:
                    self.add((*path, name))
                self.store(listing)


def _read_listing(directory: int, path: Location, output: Writer) -> Listing:
    listing = Listing(path)
    for name in os.listdir(path_of(directory)):
        status = os.lstat(name, dir_fd=directory)
        if stat.S_ISDIR(status.st_mode):
            listing.directories.add(name)
        else:
            listing.stamps[name] = None
        if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
            listing.digests[name] = _read_digests(directory, name, status, output)
        output.advance(0)
    return listing


def _read_digests(
    directory: int, name: bytes, status: os.stat_result, output: Writer
) -> Digests:
    digests = Digests()
    descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=directory)
    try:
        for number, data in blocks.read_segments(descriptor, status):
            digests[number] = blocks.digests_of(data)
            output.advance(0)
    finally:
        os.close(descriptor)
    return digests

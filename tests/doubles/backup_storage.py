"""A storage of volume backups in memory. A snapshot's content is one string."""

from collections import defaultdict
from contextlib import asynccontextmanager

from manager.backup.storage.repository import RepositoryDamaged
from shoal.common.backup.restic import Snapshot
from shoal.model.api.repositories import RepositoryAccess


class Repository:
    def __init__(self) -> None:
        self.saved: dict[str, tuple[Snapshot, str]] = {}
        self.is_damaged = False
        self.turns: list[int] = []
        self.size = self.most_bytes = 0
        self.prunes = 0
        self.listings = 0
        self.indexings = 0
        self.has_received_data = False

    async def snapshots(self):
        self.listings += 1
        return [snapshot for snapshot, _ in self.saved.values()]

    @asynccontextmanager
    async def grant(self, _agents, _node, *, write):
        yield RepositoryAccess(tunnel="", token="", key="", read_only=not write)

    async def record_size(self, _snapshot, _size):
        """The snapshot already has its size."""

    async def index_uploads(self):
        self.indexings += 1

    async def data_size(self):
        return self.size

    async def verify(self, turn, most_bytes):
        self.most_bytes = most_bytes
        if self.is_damaged:
            raise RepositoryDamaged("a pack is missing")
        self.turns.append(turn)

    async def forget(self, snapshots):
        for snapshot in snapshots:
            del self.saved[snapshot.id]

    async def prune(self):
        self.prunes += 1

    @property
    def contents(self) -> list[str]:
        return [content for _, content in self.saved.values()]


class Storage:
    def __init__(self) -> None:
        self.repositories = defaultdict(Repository)
        self.file_times = []

    async def times_at(self, _source):
        return self.file_times

    @asynccontextmanager
    async def opened(self, _source, _mark):
        yield self

    async def mark(self):
        return "mark"

    async def check_passphrase(self):
        return None

    async def volumes(self):
        return sorted(self.repositories)

    async def open_or_create(self, name):
        return self.repositories[name]

    open = open_or_create

"""Creates backup files and prunes old scheduled ones at their destination."""

import asyncio
from collections.abc import AsyncIterator, Container, Sequence
from datetime import datetime

import msgspec
import structlog

from manager.backup.cluster.snapshot import take_snapshot
from manager.backup.storage.directory_check import mark_directory
from manager.backup.storage.places import OpenStorage
from manager.backup.storage.repository_files import APPS, VOLUMES
from manager.store.encryption import Sealer
from manager.store.kv import KV
from shoal.common.backup.encryption import encrypt
from shoal.common.backup.file_names import file_name, prefix_of, times_of
from shoal.common.backup.storage import Storage, open_storage
from shoal.common.backup.storage_full import StorageFull
from shoal.common.clock import Clock
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.known_directories import KnownDirectory
from shoal.model.cluster_backups import BackupSchedule, Credentials, Destination
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.ids import ClusterID

_log = structlog.get_logger(__name__)

_ABORT_SECONDS = 30


class BackupFiles:
    """Backups of one cluster's store."""

    def __init__(
        self,
        kv: KV,
        data_key: bytes,
        cluster: ClusterID,
        clock: Clock,
        opener: OpenStorage = open_storage,
    ) -> None:
        self._kv = kv
        self._data_key = data_key
        self._cluster = cluster
        self._open = opener
        self._clock = clock

    def content(self, passphrase: str) -> AsyncIterator[bytes]:
        return encrypt(take_snapshot(self._kv, self._data_key, self._clock.now()), passphrase)

    async def save(
        self,
        schedule: BackupSchedule,
        restored_at: datetime | None,
        wanted: Container[str] = (),
    ) -> str:
        """Write a backup, then delete this cluster's oldest ones; return its location.

        Files from before a restore or take-over are kept: the operator may want another one.
        So are the `wanted` ones. Files from the future are kept and displace no others.
        """
        opened = Sealer(self._data_key).open(schedule.sealed, schedule.id)
        credentials = msgspec.json.decode(opened, type=Credentials)
        destination = schedule.spec.destination
        name = self._name(self._clock.now())
        async with self._open(destination, credentials, self._clock) as storage:

            async def prune(kept: int) -> None:
                if schedule.restored_at is not None:
                    return  # the old cluster may still write here
                earlier = [n for n in map(self._name, await self._times(storage)) if n < name]
                for old in sorted(earlier, reverse=True)[kept:]:
                    is_own = restored_at is None or old >= self._name(restored_at)
                    if is_own and old not in wanted:
                        await _delete_if_allowed(storage, old)

            try:
                await storage.write(name, self.content(credentials.passphrase))
            except StorageFull:
                await prune(schedule.spec.keep)  # a lower `keep` makes room for the retry
                raise
            await prune(schedule.spec.keep - 1)
            await _abort_if_allowed(storage, (prefix_of(self._cluster), VOLUMES, APPS))
        return f"{destination.location.rstrip('/')}/{name}"

    async def mark(self, destination: Destination) -> KnownDirectory:
        """Mark a destination that is a directory."""
        async with self._open(destination, Credentials(), self._clock) as storage:
            return await mark_directory(storage, destination.location)

    async def times_at(self, source: BackupSource) -> list[datetime]:
        async with self._open(source.destination, source.credentials, self._clock) as storage:
            try:
                return await self._times(storage)
            except FailedPrecondition as error:
                if isinstance(error.__cause__, FileNotFoundError):  # made with its first file
                    return []
                raise

    async def _times(self, storage: Storage) -> list[datetime]:
        return times_of(self._cluster, await storage.names(prefix_of(self._cluster)))

    def _name(self, taken_at: datetime) -> str:
        return file_name(self._cluster, taken_at)


async def _delete_if_allowed(storage: Storage, name: str) -> None:
    """Delete an old backup, only logging a refusal such as an object lock."""
    try:
        await storage.delete(name)
    except FailedPrecondition as error:
        _log.warning("old backup not deleted", name=name, reason=str(error))


async def _abort_if_allowed(storage: Storage, prefixes: Sequence[str]) -> None:
    """Free the parts that a killed manager has left. The backup is complete without that."""
    try:
        async with asyncio.timeout(_ABORT_SECONDS):
            await storage.abort_abandoned(prefixes)
    except (ClusterError, TimeoutError) as error:
        _log.warning("abandoned uploads not aborted", reason=str(error) or "timeout")

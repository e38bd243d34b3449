"""Takes and verifies backups for a running manager. That code is imported on first use."""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from manager.backup.cluster.requested_files import wanted_files
from manager.state.view import View
from manager.store.kv import KV
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.common.linux.process_memory import bulk_transfer
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.known_directories import KnownDirectory
from shoal.model.cluster_backups import BackupSchedule, Destination, Verification
from shoal.model.ids import ClusterID

if TYPE_CHECKING:
    from manager.backup.cluster.files import BackupFiles
    from manager.backup.storage.places import OpenStorage
    from manager.backup.storage.repositories import Repositories


class Backups:
    """Takes and verifies backups on this host.

    Args:
        confirm_store: returns once this host's copy of the store was compared with the others.
    """

    def __init__(
        self,
        config: HostConfig,
        view: View,
        kv: KV,
        data_key: bytes,
        cluster: ClusterID,
        clock: Clock,
        confirm_store: Callable[[], Awaitable[None]],
    ) -> None:
        self._config = config
        self._view = view
        self._source = (kv, data_key, cluster, clock)
        self._confirm_store = confirm_store

    def _opener(self) -> OpenStorage:
        """Return the only way in which a manager reaches the places of backups."""
        from manager.backup.storage.places import open_guarded

        return partial(open_guarded, self._view, host=self._config.hostname)

    async def _files(self) -> BackupFiles:
        await import_in_thread("manager.backup.cluster.files")
        from manager.backup.cluster.files import BackupFiles

        return BackupFiles(*self._source, self._opener())

    async def _files_of_confirmed_store(self) -> BackupFiles:
        files = await self._files()
        await self._confirm_store()
        return files

    def open_volumes(
        self, source: BackupSource, mark: str
    ) -> AbstractAsyncContextManager[Repositories]:
        """Open the volumes' repositories. Its callers have imported their code already."""
        from manager.backup.storage.repositories import open_repositories

        state, (_, _, cluster, clock) = Path(self._config.state), self._source
        return open_repositories(
            source.destination,
            source.credentials,
            state,
            clock,
            mark,
            cluster=cluster,
            opener=self._opener(),
        )

    async def content(self, passphrase: str) -> AsyncIterator[bytes]:
        """Yield a backup file."""
        async for chunk in (await self._files_of_confirmed_store()).content(passphrase):
            yield chunk

    async def save(self, schedule: BackupSchedule, restored_at: datetime | None) -> str:
        """Write a backup to the schedule's destination and return its location."""
        wanted = wanted_files(self._view, self._source[-1].now())
        location = await (await self._files_of_confirmed_store()).save(
            schedule, restored_at, wanted
        )
        return f"{self._config.hostname}:{location}" if location.startswith("/") else location

    async def mark(self, destination: Destination) -> dict[str, KnownDirectory]:
        """Mark a directory, and return it by this host's name; nothing for a bucket."""
        if not destination.location.startswith("/"):
            return {}
        return {self._config.hostname: await (await self._files()).mark(destination)}

    async def times_at(self, source: BackupSource) -> list[datetime]:
        """Return when this cluster's files at a place were written, the oldest first."""
        return await (await self._files()).times_at(source)

    async def probe(self, source: BackupSource) -> None:
        """Raise unless backups can be written to a place."""
        await import_in_thread("manager.backup.storage.places")
        from manager.backup.storage.places import probe

        await probe(source, self._source[-1])

    async def verify(self, snapshot: AsyncIterable[bytes], running: View) -> Verification:
        await import_in_thread("manager.backup.cluster.verification")
        from manager.backup.cluster.verification import verify

        with bulk_transfer():  # frees the memory of all records on exit
            return await verify(self._config, snapshot, running)

"""Gives API handlers the places of backups."""

from contextlib import AbstractAsyncContextManager

from manager.api.backend import Backend
from manager.backup.storage.repositories import Repositories
from manager.backup.volumes.storages import Storages
from shoal.model.api.volume_backups import BackupSource
from shoal.model.errors import Unimplemented


def storages_of(backend: Backend) -> Storages:
    def open_place(
        source: BackupSource, mark: str
    ) -> AbstractAsyncContextManager[Repositories]:
        if backend.backups is None:
            raise Unimplemented("this manager has no access to backups")
        return backend.backups.open_volumes(source, mark)

    return Storages(backend.operations.memory, backend.operations.sealer, open_place)

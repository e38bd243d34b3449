"""Gives API handlers the places of backups."""

from manager.api.backend import Backend
from manager.backup.volumes.storages import Storages


def storages_of(backend: Backend) -> Storages:
    operations = backend.operations
    return Storages(operations.memory, operations.sealer, backend.backups.open_volumes)

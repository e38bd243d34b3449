"""Verifies the repository of images after a scheduled backup, as those of volumes are."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import structlog
from msgspec.structs import replace

from manager.backup.images.status import verification_of
from manager.backup.storage.repository import VERIFY_EVERY, RepositoryDamaged
from manager.backup.storage_names import storage_name
from manager.backup.volumes.status import UNVERIFIED
from manager.backup.volumes.storages import Storages
from manager.store.commit import Commit
from manager.store.keyed_changes import put
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backup import SCHEDULED
from shoal.model.errors import ClusterError
from shoal.model.image_verification import ImageVerification

_log = structlog.get_logger(__name__)

_LONGEST = timedelta(hours=2)
_MAX_MESSAGE = 1000


class ImageVerifier:
    """Runs between a backup and its cleanup, because a check locks the repository."""

    def __init__(
        self, memory: Memory, commit: Commit, storages: Storages, clock: Clock
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._storages = storages
        self._now = clock.now

    async def verify(self) -> bool:
        """Verify if that is due; return whether the repository is known to be intact."""
        source, record = self._storages.scheduled(), verification_of(self._memory)
        now = self._now()
        if source is None or not (record or await self._has_repository(source)):
            return True
        record = record or ImageVerification(
            id=ImageVerification.id_for(SCHEDULED), storage=storage_name(source.destination)
        )
        at = record.verified_at
        if at is not None and at <= now < at + VERIFY_EVERY and not record.error:
            return True
        await self._write(replace(record, busy_until=now + _LONGEST))
        record = await self._checked(source, record)
        await self._write(replace(record, busy_until=None))
        return not (record.error or record.unverified_since)

    async def _has_repository(self, source: BackupSource) -> bool:
        with suppress(ClusterError):  # storing the images reports it
            async with self._storages.open(source) as repositories:
                return await repositories.of_apps().exists()
        return False

    async def _checked(
        self, source: BackupSource, record: ImageVerification
    ) -> ImageVerification:
        try:
            async with (
                asyncio.timeout(_LONGEST.total_seconds()),
                self._storages.open(source) as repositories,
                repositories.images().lock,
            ):
                if await (repository := repositories.of_apps()).exists():
                    await repository.verify(record.passes)
        except RepositoryDamaged as error:  # the next check reads the same part again
            return replace(record, error=str(error)[:_MAX_MESSAGE])
        except (ClusterError, TimeoutError) as error:  # this says nothing about the data
            reason = str(error)[:_MAX_MESSAGE] or "the check took too long"
            _log.warning("images not verified", reason=reason)
            since = record.unverified_since or self._now()
            late = f"no verification could run for {UNVERIFIED.days} days: {reason}"
            is_late = self._now() - since > UNVERIFIED
            return replace(
                record, unverified_since=since, error=late if is_late else record.error
            )
        return replace(
            record,
            verified_at=self._now(),
            passes=record.passes + 1,
            error="",
            unverified_since=None,
        )

    async def _write(self, record: ImageVerification) -> None:
        change = put(self._memory, replace(record, updated_at=self._now()))
        with suppress(ClusterError):  # a full store must not repeat the cluster's backup
            await self._commit.write_each("images verified", [change])

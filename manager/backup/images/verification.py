"""Verifies the repository of images after a scheduled backup, as those of volumes are."""

from contextlib import suppress
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backup.images.status import LONGEST, verification_of
from manager.backup.images.tools import ImageTools
from manager.backup.storage.checks import Checks
from manager.backup.storage.verification_rounds import bytes_per_check
from manager.backup.storage_names import storage_name
from manager.backup.volumes.job_tools import MAX_MESSAGE
from manager.backup.volumes.status import unverified_for
from manager.state.keyed_changes import put
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.errors import ClusterError
from shoal.model.volumes.copy_progress import CopyKind

_log = structlog.get_logger(__name__)


class ImageVerifier:
    """Runs between a backup and its cleanup, because a check locks the repository."""

    def __init__(self, tools: ImageTools) -> None:
        self._tools = tools
        self._memory = tools.memory

    async def verify(self) -> bool:
        """Verify if that is due; return whether the repository is known to be intact."""
        source, record = self._tools.storages.scheduled(), verification_of(self._memory)
        now = self._tools.clock.now()
        if source is None or not (record or await self._has_repository(source)):
            return True
        record = record or ImageVerification(
            id=ImageVerification.id_for(SCHEDULED), storage=storage_name(source.destination)
        )
        checks = Checks(
            record.verified_at, record.passes, record.error, record.unverified_since
        )
        if checks.is_due(now):
            await self._write(replace(record, busy_until=now + LONGEST))
            checks = await checks.after(partial(self._check, source), self._tools.clock)
            await self._write(self._with(record, checks))
        return not (checks.damage or checks.unverified_since)

    async def _has_repository(self, source: BackupSource) -> bool:
        with suppress(ClusterError):  # storing the images reports it
            async with self._tools.storages.open(source) as repositories:
                return await repositories.images().repository.exists()
        return False

    async def _check(self, source: BackupSource, turn: int) -> None:
        async with (
            self._tools.storages.open(source) as repositories,
            (images := repositories.images()).lock,
            self._tools.copies.running(CopyKind.CHECK),
        ):
            if await images.repository.exists():
                await images.repository.verify(turn, bytes_per_check(self._memory))

    def _with(self, record: ImageVerification, checks: Checks) -> ImageVerification:
        error, since = checks.damage, checks.unverified_since
        if checks.obstacle:
            _log.warning("images not verified", reason=checks.obstacle)
        if not error and (late := unverified_for(since, self._tools.clock.now())):
            error = f"{late}: {checks.obstacle}"
        return replace(
            record,
            verified_at=checks.verified_at,
            passes=checks.passes,
            error=error[:MAX_MESSAGE],
            unverified_since=since,
            busy_until=None,
        )

    async def _write(self, record: ImageVerification) -> None:
        change = put(self._memory, replace(record, updated_at=self._tools.clock.now()))
        with suppress(ClusterError):  # a full store must not repeat the cluster's backup
            await self._tools.commit.write_each("images verified", [change])

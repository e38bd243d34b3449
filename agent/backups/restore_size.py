"""The size of a restore, for the guard of the node's disk."""

import asyncio
from pathlib import Path

from msgspec.structs import replace

from shoal.common.backup.restic import Restic
from shoal.common.backup.stored_size import stored_size
from shoal.common.linux.disk_space import room_of
from shoal.model.backups.volume_jobs import RestoreJob
from shoal.model.volumes.room import CopySize, Fit, compare, restored_size


async def restore_size(
    restic: Restic, job: RestoreJob, directory: Path, reserve: int = 0
) -> CopySize:
    """Return the estimate; if that does not fit into `directory`, also what is certain."""
    size = restored_size(job.size, is_dump=job.format is not None)
    disk = await asyncio.to_thread(room_of, directory, reserve)
    if job.format is None and compare(job.volume, size, "", disk).fit is Fit.DOUBTFUL:
        return replace(size, least=await stored_size(restic, job.snapshot))
    return size

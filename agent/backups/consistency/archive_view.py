"""Lets tar read a volume that is in use, and refuses an archive that may be torn."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from agent.backups.consistency.consistent_read import ConsistentRead
from agent.backups.consistency.moved_files import SavedFiles
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.consistency.writers import writers_of
from agent.backups.files.snapshots import view_of
from agent.engine.engine import Engine
from agent.engine.volume_replacement import plain_volume, staging_directory
from agent.volumes.archive_index import NoteFile
from shoal.model.api.volume_transfer import torn_archive
from shoal.model.errors import FailedPrecondition


@asynccontextmanager
async def archive_view(
    engine: Engine, name: str, torn_reads: TornReads, *, is_member: bool
) -> AsyncIterator[tuple[Sequence[str], NoteFile]]:
    """Yield the view in which to read a volume, and a function that must get each packed file.

    Raise, before or after, if the archive is torn.
    """
    if engine.volumes.is_replicated(name):  # tar reads a snapshot
        yield (), lambda *_: None
        return
    files = Path(plain_volume(engine, name).mountpoint)
    read = ConsistentRead(files, partial(staging_directory, engine), torn_reads)
    packed = SavedFiles()

    async def packed_files() -> SavedFiles:
        return packed

    async with read.reading(await writers_of(engine, name, is_member=is_member), packed_files):
        if read.obstacle:
            raise FailedPrecondition(torn_archive(name, read.obstacle))
        view = view_of(files, "ro", instant=read.instant) if read.instant else ()
        yield view, packed.add
    if read.doubt:
        raise FailedPrecondition(torn_archive(name, read.doubt))

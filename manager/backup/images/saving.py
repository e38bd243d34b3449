"""Stores the images that no registry has, before each scheduled backup of the cluster."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing, suppress
from datetime import timedelta

import structlog
from msgspec.structs import replace

from manager.backup.due import IMAGES, due_at
from manager.backup.images.status import (
    LONGEST,
    NeededImage,
    by_app,
    image_backup_of,
    needed_images,
    owners_of,
    without_copy,
)
from manager.backup.images.tools import ImageTools
from manager.backup.images.verification import ImageVerifier
from manager.backup.storage.image_repository import ImageRepository, digests_in, newest_with
from manager.backup.take_over import unpruned_since
from manager.state.keyed_changes import put
from shoal.common.backup.restic import Snapshot, is_installed
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.changes import Group
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.errors import ClusterError, Conflict
from shoal.model.volumes.copy_progress import CopyKind

_log = structlog.get_logger(__name__)

_LOCK_WAIT = timedelta(minutes=5)
_PASSES = 3
"""How often a backup starts again because an app was deployed meanwhile."""


class ImageBackups:
    """Keeps the images that no registry has at the schedule's destination."""

    def __init__(self, tools: ImageTools) -> None:
        self._tools = tools
        self._memory = tools.memory
        self._verifier = ImageVerifier(tools)
        self._unwritten: ImageBackup | None = None

    def is_retry_due(self) -> bool:
        record, now = image_backup_of(self._memory), self._tools.clock.now()
        return bool(record.error) and due_at(IMAGES, record.updated_at, now, failures=1) <= now

    async def store(self) -> bool:
        """Store the missing ones; return whether that has worked. Errors are recorded."""
        result = image_backup_of(self._memory)
        for _ in range(_PASSES):
            needed = needed_images(self._memory)
            result = await self._stored(needed)
            if needed == needed_images(self._memory):
                break
        if result.error:
            _log.warning("images not backed up", reason=result.error)
        result, before = replace(result, busy_until=None), image_backup_of(self._memory)
        if result.error or _content(result) != _content(before):
            self._unwritten = result
        with suppress(ClusterError):  # a full store must not prevent the cluster's backup
            await self.write_result()
        return not result.error

    async def write_result(self) -> None:
        """Write the record of the last `store`, if the cluster's store has refused it."""
        if self._unwritten is not None:
            await self._write(self._unwritten)
            self._unwritten = None

    async def clean_up(self) -> None:
        """Verify the repository, and then delete the images that no kept backup needs."""
        if not await self._verifier.verify():  # an old image may be the only intact one
            return
        if unpruned_since(self._memory):
            return
        source = self._tools.storages.scheduled()
        if source is None or self._memory.keyed(ImageBackup, SCHEDULED) is None:
            return
        try:
            async with (
                self._tools.storages.open(source) as repositories,
                asyncio.timeout(_LOCK_WAIT.total_seconds()) as waiting,
                (repository := repositories.images()).lock,
            ):
                waiting.reschedule(None)
                async with self._tools.copies.running(CopyKind.CLEANUP):
                    await repository.expire()
        except TimeoutError:
            _log.info("old images are deleted after the next backup: an upload is running")
        except ClusterError as error:  # as for old backups, which may have an object lock
            _log.warning("old images not deleted from the backups", reason=str(error))

    async def _stored(self, needed: Sequence[NeededImage]) -> ImageBackup:
        """Store what is missing, and return the new record."""
        before, errors = image_backup_of(self._memory), list[str]()
        own, absent = await self._classified(needed, errors)
        # An image that no node has is from a registry, unless something says otherwise.
        wanted = {image.digest for image in (*own, *without_copy(self._memory, absent))}
        stored = set(before.stored) & {image.digest for image in (*own, *absent)}
        wanted |= stored
        source = self._tools.storages.scheduled()
        lacks_restic = bool(wanted) and not is_installed()
        if source is not None and (wanted or before.stored) and is_installed():
            try:
                async with self._tools.storages.open(source) as repositories:
                    # The backups of definitions may be uploading the same images.
                    if (repository := repositories.images()).lock.locked():
                        await self._announce_delay()
                    async with (
                        repository.lock,
                        self._tools.copies.running(CopyKind.IMAGE_BACKUP),
                    ):
                        stored = await self._complete(repository, own, absent, errors)
            except ClusterError as error:
                errors.append(str(error))
            if not errors and (lost := owners_of(absent, wanted - stored)):
                errors.append(
                    f"no running node and no backup has an image of {', '.join(lost)}:"
                    " start the node that has it, or deploy again"
                )
        return replace(
            before,
            stored=tuple(sorted(stored)),
            unsaved=tuple(sorted(wanted - stored)),
            error="; ".join(errors[:3]),
            lacks_restic=lacks_restic,
        )

    async def _classified(
        self, needed: Sequence[NeededImage], errors: list[str]
    ) -> tuple[list[NeededImage], list[NeededImage]]:
        """Return the images that were made in the cluster, and those that no node offers."""
        answers: dict[str, bool | None] = {}
        for image in {image.digest: image for image in needed}.values():
            try:
                answers[image.digest] = await self._tools.nodes.is_made_here(image.name)
            except ClusterError as error:
                answers[image.digest] = None
                errors.append(f"{image.owner}: {error}")
        return (
            [image for image in needed if answers[image.digest]],
            [image for image in needed if answers[image.digest] is None],
        )

    async def _complete(
        self,
        repository: ImageRepository,
        own: Sequence[NeededImage],
        absent: Sequence[NeededImage],
        errors: list[str],
    ) -> set[str]:
        """Give each app a snapshot with its images; return the digests that are stored."""
        snapshots = await repository.snapshots()
        apps = by_app(own)
        if missing := [app for app in apps if not _of_app(snapshots, app, apps[app])]:
            await self._announce_delay()
            for app in missing:
                await self._add(repository, app, apps[app], errors)
            snapshots = await repository.snapshots()
        used = [found for app in apps if (found := _of_app(snapshots, app, apps[app]))]
        digests = {image.digest for image in (*own, *absent)}
        others = digests.difference(*map(digests_in, used))
        used += [found for digest in others if (found := newest_with(snapshots, [digest]))]
        await repository.note_needed(
            {snapshot.id for snapshot in used}, self._tools.clock.now()
        )
        return digests & {digest for snapshot in used for digest in digests_in(snapshot)}

    async def _add(
        self,
        repository: ImageRepository,
        app: str,
        images: Sequence[NeededImage],
        errors: list[str],
    ) -> None:
        names = list({image.digest: image.name for image in images}.values())
        try:
            async with aclosing(self._tools.nodes.archive(names)) as archive:
                await repository.add(app, names, archive)
        except ClusterError as error:
            errors.append(f"{app or 'services without an app'}: {error}")
        else:
            _log.info("images backed up", app=app, images=len(names))

    async def _announce_delay(self) -> None:
        record, until = image_backup_of(self._memory), self._tools.clock.now() + LONGEST
        with suppress(ClusterError):
            await self._write(replace(record, busy_until=until))

    async def _write(self, record: ImageBackup) -> None:
        change = put(self._memory, replace(record, updated_at=self._tools.clock.now()))
        if (await self._tools.commit.write([Group((change,), "images backed up")])).conflicts:
            raise Conflict("the record of the images' backup has changed meanwhile")


def _of_app(
    snapshots: Sequence[Snapshot], app: str, images: Sequence[NeededImage]
) -> Snapshot | None:
    own = [snapshot for snapshot in snapshots if snapshot.tags.get("app") == app]
    return newest_with(own, {image.digest for image in images})


def _content(record: ImageBackup) -> tuple[object, ...]:
    return record.stored, record.unsaved, record.error, record.lacks_restic, record.busy_until

"""The leader's controller that brings back, from the backups, the images that no node has."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import compress

import structlog

from manager.backup.images.second_tries import second_tries
from manager.backup.images.status import NeededImage, needed_images, stored_digests
from manager.backup.images.to_node import load_images
from manager.backup.images.tools import ImageTools
from manager.backup.storage.image_repository import ImageRepository, newest_with
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.keyed_changes import delete, edit
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_time
from shoal.common.backup.restic import Snapshot
from shoal.common.clock import monotonic
from shoal.model.backups.image_backups import ImageRestoreFailure
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.errors import ClusterError
from shoal.model.volumes.copy_progress import CopyKind

_log = structlog.get_logger(__name__)

CHECK_SECONDS = 60.0
_FIRST_RETRY_SECONDS, _LAST_RETRY_SECONDS = 5.0, 600.0
"""The pause doubles, because each attempt may download all images again."""
_LOADS_AT_ONCE = _QUERIES_AT_ONCE = 3
_SLOW_NODE_SECONDS = 30.0
"""How long to ask again for an image that a node may have although it does not respond."""
_LATE_REJECTIONS, _REJECTION_SECONDS = timedelta(minutes=5), 2.0
"""A task that began before its image was back may still be waiting for a registry."""


class ImageRestore:
    """Loads a lost image on one node; the others get it from there."""

    def __init__(self, tools: ImageTools) -> None:
        self._tools = tools
        self._memory = tools.memory
        self._checked: tuple[object, ...] = ()
        self._next_check = 0.0
        self._fetched_at: dict[str, datetime] = {}
        self._retry_seconds = _FIRST_RETRY_SECONDS

    async def reconcile(self) -> float | None:
        stored = stored_digests(self._memory)
        images = [image for image in needed_images(self._memory) if image.digest in stored]
        schedule = self._memory.keyed(BackupSchedule, SCHEDULED)
        ready = {
            node.id for node in self._memory.nodes() if counts_as_ready(self._memory, node)
        }
        # A user who has repaired the destination sets the schedule again, or takes a backup.
        inputs = (images, ready, schedule and (schedule.created_at, schedule.due_at))
        if inputs != self._checked or self._next_check <= monotonic():
            failures = await self._restore(images)
            await self._record(failures)
            pause = self._retry_seconds if failures else CHECK_SECONDS
            self._retry_seconds = (
                min(2 * pause, _LAST_RETRY_SECONDS) if failures else _FIRST_RETRY_SECONDS
            )
            self._checked, self._next_check = inputs, monotonic() + pause
        if await self._give_second_tries():
            return _REJECTION_SECONDS
        return max(self._next_check - monotonic(), 0.0) if images else None

    async def _give_second_tries(self) -> bool:
        """Restart the slots that lacked a fetched image; return whether more may follow."""
        if not self._fetched_at:
            return False
        await self._tools.commit.write(list(second_tries(self._memory, self._fetched_at)))
        if max(self._fetched_at.values()) + _LATE_REJECTIONS < self._tools.clock.now():
            self._fetched_at.clear()
        return True

    async def _restore(self, images: Sequence[NeededImage]) -> dict[str, str]:
        """Load the images that no node has; return the errors by app."""
        lost = await self._lost(images)
        if not lost or (source := self._tools.storages.scheduled()) is None:
            return {}
        try:
            async with (
                self._tools.copies.running(CopyKind.IMAGE_RESTORE),
                self._tools.storages.open(source) as repositories,
            ):
                return await self._fetch_all(repositories.images(), lost)
        except ClusterError as error:
            return {image.owner: str(error) for image in lost}

    async def _lost(self, images: Sequence[NeededImage]) -> Sequence[NeededImage]:
        """Return the images that no node has. Loading others would burden a slow node more."""
        turns = asyncio.Semaphore(_QUERIES_AT_ONCE)
        patience_ends = awake_time() + _SLOW_NODE_SECONDS

        async def is_lost(image: NeededImage) -> bool:
            async with turns:
                return not await self._tools.nodes.is_on_a_node(image.name)

        while True:
            asked_at = monotonic()
            lost = await run_all(map(is_lost, images))
            images = list(compress(images, lost))
            is_unsure = bool(images) and self._tools.nodes.has_slow_node(asked_at)
            if not is_unsure or awake_time() >= patience_ends:
                return images
            await asyncio.sleep(_FIRST_RETRY_SECONDS)

    async def _fetch_all(
        self, repository: ImageRepository, lost: Sequence[NeededImage]
    ) -> dict[str, str]:
        """Load several snapshots at once, so that a large app does not delay the others."""
        snapshots = await repository.snapshots()
        turns = asyncio.Semaphore(_LOADS_AT_ONCE)
        failures, wanted = dict[str, str](), defaultdict[str, list[NeededImage]](list)
        for image in lost:
            if (snapshot := newest_with(snapshots, [image.digest])) is not None:
                wanted[snapshot.id].append(image)
            else:
                failures[image.owner] = (
                    f"{repository.location} does not have {image.name}: make that folder of the"
                    " backups available on the leader"
                )

        async def fetch(snapshot: Snapshot, images: Sequence[NeededImage]) -> None:
            try:
                running = self._tools.copies.running(CopyKind.IMAGE_RESTORE, app=images[0].app)
                async with turns, running:
                    names = [image.name for image in images]
                    await load_images(self._tools.nodes, repository, snapshot, names)
            except ClusterError as error:
                failures.update((image.owner, str(error)) for image in images)
                return
            for image in images:
                self._fetched_at[image.digest] = self._tools.clock.now()
                _log.info("image restored from the backups", image=image.name)

        await run_all(
            fetch(snapshot, wanted[snapshot.id])
            for snapshot in snapshots
            if snapshot.id in wanted
        )
        return dict(sorted(failures.items()))

    async def _record(self, failures: dict[str, str]) -> None:
        view, now = self._memory, self._tools.clock.now()
        apps, error = tuple(sorted(failures)), next(iter(failures.values()), "")
        changes = (
            edit(view, ImageRestoreFailure, SCHEDULED, now, apps=apps, error=error)
            if failures
            else delete(view, ImageRestoreFailure, SCHEDULED)
        )
        await self._tools.commit.write_each("image recovery", changes)

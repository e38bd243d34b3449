"""Compares the volumes of a restore with the room on their nodes, before anything stops."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from manager.backup.volume_restore.room_advice import WITH_DELETION
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.restore_targets import NOWHERE
from manager.backup.volumes.storages import Storages
from shoal.common.aio.concurrent import run_all
from shoal.model.api.volume_backups import BackupSource
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.backups.volume_backups import DUMP, RestoredVolume
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.volumes.room import CopySize, DiskRoom, Fit, compare, restored_size, total_size

Way = Callable[[Sequence[RestoredVolume]], str]
"""Says what to do if one node has no room for its volumes."""


class RestoreRoom:
    """The comparison for one plan. `source` is as for `Storages.open`."""

    def __init__(
        self, nodes: NodeVolumes, storages: Storages, source: BackupSource | None, way: Way
    ) -> None:
        self._nodes = nodes
        self._storages = storages
        self._source = source
        self._way = way

    async def check(
        self,
        volumes: Sequence[RestoredVolume],
        *,
        deletes_first: bool = False,
        may_delete_first: bool = False,
    ) -> list[str]:
        """Return a sentence for each node; refuse a restore that is certain not to fit."""
        by_node: dict[str, list[RestoredVolume]] = {}
        for volume in volumes:
            if volume.node_id != NOWHERE:
                by_node.setdefault(volume.node_id, []).append(volume)
        texts = await run_all(
            self._check_node(own, deletes_first, may_delete_first) for own in by_node.values()
        )
        return list(filter(None, texts))

    async def _check_node(
        self, volumes: Sequence[RestoredVolume], deletes_first: bool, may_delete_first: bool
    ) -> str:
        node = volumes[0].hostname
        try:
            disk = (await self._use(volumes[0])).room
        except ClusterError:  # the restore itself reports a node that does not respond
            if deletes_first:
                raise
            return ""
        if disk is not None and deletes_first:
            disk = await self._after_deletion(volumes, disk)
        if disk is None:
            return ""
        names = first_names(sorted({volume.name for volume in volumes}), 3)
        subject = f"the backup of {names}"
        size = total_size(map(_estimate, volumes))
        if compare(subject, size, node, disk).fit is Fit.DOUBTFUL:
            size = replace(size, least=await self._least(volumes))
        comparison, way = compare(subject, size, node, disk), self._way(volumes)
        if comparison.fit in (Fit.DOUBTFUL, Fit.IMPOSSIBLE):
            if may_delete_first and await self._does_deletion_help(volumes, size, disk):
                way += f". {WITH_DELETION}"
            comparison.check(way)
            return f"{comparison.text}. {way}"
        return comparison.text

    async def _use(self, volume: RestoredVolume, *, measure: bool = False) -> VolumeUse:
        ask = self._nodes.measure if measure else self._nodes.use
        return await ask(volume.node_id, volume.hostname, volume.volume)

    async def _least(self, volumes: Sequence[RestoredVolume]) -> int:
        """A manager that does not lead may lack the storage. Then the node refuses later."""
        least = 0
        with suppress(ClusterError):
            async with self._storages.open(self._source) as repositories:
                for volume in (volume for volume in volumes if volume.method != DUMP):
                    repository = await repositories.open(volume.repository)
                    least += await repository.stored_size(volume.snapshot)
        return least

    async def _after_deletion(
        self, volumes: Sequence[RestoredVolume], disk: DiskRoom
    ) -> DiskRoom | None:
        """Return the room without the present files; None if they take too long to measure."""
        with suppress(Unavailable):
            uses = [await self._use(volume, measure=True) for volume in volumes]
            freed = total_size(use.size for use in uses if use.size and not use.is_replicated)
            files = None if disk.usable_files is None else disk.usable_files + freed.files
            return replace(disk, free=disk.free + (freed.expected or 0), usable_files=files)
        return None

    async def _does_deletion_help(
        self, volumes: Sequence[RestoredVolume], size: CopySize, disk: DiskRoom
    ) -> bool:
        if (after := await self._after_deletion(volumes, disk)) is None:
            return True
        return after != disk and compare("", size, "", after).fit is not Fit.IMPOSSIBLE


def _estimate(volume: RestoredVolume) -> CopySize:
    return restored_size(volume.size, is_dump=volume.method == DUMP)

"""A snapshot of a mounted volume, for backups.

A filter saves each block's old content before it is overwritten. If that fails, as on a full
disk, the snapshot breaks and the application's write goes on. The file system is synced but not
frozen, so nothing pauses and no crash can leave it frozen: the snapshot is what a power cut
would leave, and its journal is replayed into an overlay.
"""

import asyncio
import os
from pathlib import Path

from agent.replication.data_path import MAX_SIZE, DataPathError
from agent.replication.qemu import command_lines, file_system, nbd
from agent.replication.qemu.command_lines import MIDDLE, NBD_SOCKET, TOP
from agent.replication.qemu.qmp import Monitor

_OLD_BLOCKS, _FILTER, _VIEW = "snapshot-blocks", "snapshot-filter", "snapshot-view"
_OVERLAY_FILE, _OVERLAY = "snapshot-overlay-file", "snapshot-overlay"


class Snapshot:
    """The one snapshot that a volume engine can have. `scratch` is a directory on a disk."""

    def __init__(self, monitor: Monitor, engine_directory: Path, scratch: Path) -> None:
        self._monitor, self._scratch = monitor, scratch
        self._socket = engine_directory / NBD_SOCKET
        self._disk = engine_directory / "snapshot-disk"
        self.directory = engine_directory / "snapshot"
        self._marker = engine_directory / "has-snapshot"

    @property
    def mount_points(self) -> tuple[Path, ...]:
        return self.directory, self._disk

    @property
    def exists(self) -> bool:
        return self._marker.exists()

    async def take(self, mounted: Path) -> None:
        """Take the snapshot of the file system at `mounted`, and mount it at `directory`."""
        await self.discard()
        self._marker.touch()
        await self._add_file(_OLD_BLOCKS, MAX_SIZE)
        await self._add_file(_OVERLAY_FILE, 0)
        overlay = {"driver": "qcow2", "file": _OVERLAY_FILE}
        creation = {"job-id": _OVERLAY, "options": {**overlay, "size": MAX_SIZE}}
        await self._monitor.run("blockdev-create", creation)
        if error := await self._monitor.finish_job(_OVERLAY):
            raise DataPathError(f"cannot take a snapshot: {error}")
        saving = {"file": MIDDLE, "target": _OLD_BLOCKS, "on-cbw-error": "break-snapshot"}
        await self._add(_FILTER, driver="copy-before-write", **saving)
        await file_system.sync(mounted)
        await self._route_writes_through(_FILTER)
        await self._add(_VIEW, driver="snapshot-access", file=_FILTER)
        await self._add(_OVERLAY, **overlay, backing=_VIEW)
        self._disk.touch()
        for export in (
            command_lines.fuse_export(_OVERLAY, _OVERLAY, self._disk.name),
            command_lines.nbd_export(_VIEW, _VIEW, writable=False),
        ):
            await self._monitor.run("block-export-add", export)
        async with file_system.loop_device(self._disk) as device:
            await file_system.mount(device, self.directory, read_only=True)

    async def check(self) -> None:
        """Raise if the snapshot is broken; reads of it have then failed."""
        try:
            async with nbd.opened(self._socket, _VIEW, "the snapshot") as export:
                await export.read_first_block()
        except DataPathError as error:
            raise DataPathError(
                f"the snapshot was lost: the volume has stopped, or the disk of {self._scratch}"
                " has no room for the blocks that changed meanwhile"
            ) from error

    async def discard(self) -> None:
        """Remove whatever exists of a snapshot."""
        if not self.exists:
            return
        await file_system.detach(self.directory)
        await file_system.wait_until_released(self._disk)
        for export in (_VIEW, _OVERLAY):
            await self._monitor.remove_export(export)
        await file_system.detach(self._disk)
        await self._monitor.finish_job(_OVERLAY)
        nodes = await self._monitor.nodes()
        for node in (_OVERLAY, _VIEW, _FILTER, _OVERLAY_FILE, _OLD_BLOCKS):
            if node == _FILTER:
                await self._route_writes_through(MIDDLE)
            if node in nodes:
                await self._monitor.run("blockdev-del", {"node-name": node})
        await asyncio.to_thread(delete_snapshot_files, self._scratch)
        self._marker.unlink(missing_ok=True)

    async def _add_file(self, node: str, length: int) -> None:
        file = self._scratch / node
        await asyncio.to_thread(_make_sparse_file, file, length)
        options = command_lines.file_node(file)
        options["cache"]["no-flush"] = True  # it is of no use after a crash
        await self._add(node, **options)

    async def _add(self, node: str, **options: object) -> None:
        await self._monitor.run("blockdev-add", {"node-name": node, **options})

    async def _route_writes_through(self, node: str) -> None:
        top = {"node-name": TOP, "driver": "raw", "file": node}
        await self._monitor.run("blockdev-reopen", {"options": [top]})


def delete_snapshot_files(scratch: Path) -> None:
    """Free the disk space of a snapshot, also after its volume engine has ended. Blocking."""
    for name in (_OLD_BLOCKS, _OVERLAY_FILE):
        (scratch / name).unlink(missing_ok=True)


def _make_sparse_file(file: Path, length: int) -> None:
    file.unlink(missing_ok=True)
    file.touch(0o600)
    os.truncate(file, length)

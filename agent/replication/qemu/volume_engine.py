"""One run of the volume engine: its mount, its bitmap, and the faults that it has met."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from agent.replication.data_path import DataPathError, Fault, Usage
from agent.replication.qemu import command_lines, file_system
from agent.replication.qemu.bitmap import Bitmap
from agent.replication.qemu.daemons import Daemon, Daemons
from agent.replication.qemu.image import Image
from agent.replication.qemu.qmp import Monitor
from agent.replication.qemu.snapshot import Snapshot
from shoal.common.linux import dirty_pages
from shoal.common.linux.loop_devices import device_of
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)
_FAULTS = {command_lines.LOCAL: Fault.LOCAL_DISK, command_lines.PEER: Fault.OTHER_COPY}


class VolumeEngine:
    """The volume engine in a daemon's directory. It mounts the file system at `mount_point`."""

    def __init__(self, daemon: Daemon, image: Image, mount_point: Path) -> None:
        directory = daemon.directory
        self.daemon = daemon
        self._image, self._mount_point = image, mount_point
        self._disk, self._size_note = directory / command_lines.DISK, directory / "size"
        monitor = Monitor(directory / command_lines.MONITOR_SOCKET)
        self.bitmap = Bitmap(monitor, directory)
        self.snapshot = Snapshot(monitor, directory, image.directory)
        self.events = directory / f"{command_lines.EVENTS}.out"
        self._events_read = 0
        self._faults: set[Fault] = set()

    @property
    def mount_points(self) -> tuple[Path, ...]:
        return *self.snapshot.mount_points, self._disk

    async def start(self, daemons: Daemons) -> None:
        """Start the process. A second monitor logs its events, also while no agent runs."""
        self._disk.touch()
        self.events.touch()
        requests = self.events.with_suffix(".in")
        os.mkfifo(requests)
        pipe = os.open(requests, os.O_RDWR)
        try:
            os.write(pipe, b'{"execute":"qmp_capabilities"}\n')
            await daemons.launch(self.daemon, command_lines.engine(self._image.file))
        finally:
            os.close(pipe)
        await self.bitmap.start()

    def fault(self) -> Fault | None:
        """Return the cause of the I/O errors so far."""
        with self.events.open("rb") as file:
            file.seek(self._events_read)
            lines, end, _ = file.read().rpartition(b"\n")
        self._events_read += len(lines + end)
        for event in map(msgspec.json.decode, lines.splitlines()):
            if event.get("event") == "QUORUM_REPORT_BAD":
                self._faults.add(_FAULTS[event["data"]["node-name"]])
        if (device := file_system.mounted_device(self._mount_point)) and file_system.has_errors(
            device
        ):
            self._faults.add(Fault.FILE_SYSTEM)
        return next((fault for fault in Fault if fault in self._faults), None)

    def usage(self) -> Usage | None:
        if not file_system.mounted_device(self._mount_point):
            return None
        try:
            found, size = os.statvfs(self._mount_point), int(self._size_note.read_bytes())
        except FileNotFoundError:  # unmounted meanwhile
            return None
        return Usage(
            size=size,
            used=max(size - found.f_bavail * found.f_frsize, 0),
            inodes=found.f_files,
            inodes_used=found.f_files - found.f_ffree,
        )

    async def mount(self) -> None:
        if file_system.mounted_device(self._mount_point):
            self._limit_dirty_pages()  # the agent that mounted it may have died before this
            return
        async with file_system.loop_device(self._disk) as device:
            await self._repair(device)
            self._note_size(await asyncio.to_thread(file_system.size_of, self._image.file))
            await file_system.mount(device, self._mount_point)
            self._limit_dirty_pages()

    async def unmount(self) -> None:
        self.fault()  # the file system's errors can be seen only while it is mounted
        if file_system.mounted_device(self._mount_point):
            self.lift_dirty_page_limit()  # afterwards the device may be somebody else's
            try:
                await file_system.unmount(self._mount_point)
            except BaseException:
                self._limit_dirty_pages()
                raise
        await file_system.detach(self._mount_point)
        await file_system.wait_until_released(self._disk)
        await file_system.flush(self._disk)
        self.require_no_fault()

    def lift_dirty_page_limit(self) -> None:
        """Reset the loop device for its next user."""
        self._configure_device(dirty_pages.lift_dirty_page_limit)

    def _limit_dirty_pages(self) -> None:
        """Keep a stalled volume from slowing the store, which must record the drop."""
        self._configure_device(dirty_pages.limit_dirty_pages)

    def _configure_device(self, change: Callable[[str], None]) -> None:
        if device := device_of(self._disk):
            try:
                change(device)
            except OSError as error:  # in a container, /sys can be read-only
                _log.warning("dirty page limit not changed", device=device, reason=str(error))

    def require_no_fault(self) -> None:
        if (fault := self.fault()) is not None:
            raise DataPathError(f"the volume has had an I/O error ({fault.value})")

    async def grow(self, size: int) -> None:
        if size > self._image.reserved():
            raise DataPathError(f"cannot grow to {size} bytes: they are not reserved")
        if (usage := self.usage()) is not None:
            if size > usage.size:
                await file_system.resize(f"/dev/{device_of(self._disk)}", size)
                self._note_size(size)
            return
        async with file_system.loop_device(self._disk) as device:
            await file_system.repair(device, thoroughly=True)
            if size > await asyncio.to_thread(file_system.size_of, self._image.file):
                await file_system.resize(device, size)

    async def _repair(self, device: str) -> None:
        """Repair what is safe to repair, or everything if a person has allowed it."""
        consent = self._image.directory / "repair"
        try:
            if await asyncio.to_thread(consent.exists):
                await file_system.repair_at_any_cost(device)
                await asyncio.to_thread(consent.unlink)
            else:
                await file_system.repair(device)
        except file_system.Damaged as error:
            self.require_no_fault()  # then the disk is the cause
            raise DataPathError(
                f"{error}: restore a backup, or save {self._image.file} and then allow a"
                f" repair, which may delete damaged files, by creating the file {consent}"
            ) from error

    def _note_size(self, size: int) -> None:
        """Remember the size, which the image of a mounted file system shows only later."""
        replace_file(self._size_note, str(size).encode(), sync="none")

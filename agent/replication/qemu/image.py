"""A copy's image: a sparse file of `MAX_SIZE` bytes whose beginning is reserved on the disk.

The file never changes its length, so a volume grows without a restart of its processes. The
image counts as existing while the file `reserved` beside it does.
"""

import asyncio
import contextlib
import errno
import fcntl
import hashlib
import mmap
import os
import shutil
import struct
import threading
from pathlib import Path

import structlog

from agent.replication.data_path import CHUNK, MAX_SIZE, DataPathError, NoSpace
from agent.replication.free_space import free_space
from agent.replication.qemu import file_system, tree_comparison
from agent.volumes import users_file
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.error_text import printable
from shoal.common.linux import libc
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_checked
from shoal.common.linux.synced_files import replace_file, sync_directory
from shoal.common.sparse_files import data_ranges
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_log = structlog.get_logger(__name__)

_SET_FLAGS, _NO_COPY_ON_WRITE = 0x40086602, 0x800000
_SUPERBLOCK = struct.Struct("<4xI16xI28xH")  # blocks, log2 of their KiB, magic number
_SUPERBLOCK_AT, _EXT4_MAGIC, _LARGEST_SHIFT = 1024, 0xEF53, 6
_HASH_BYTES = 16
_HASH_OF_HOLE = hashlib.sha256(bytes(CHUNK)).digest()[:_HASH_BYTES]


class Image:
    """The image in `directory`. Methods that are not async block."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "image"
        self._staged = directory / "image.new"
        self._note = directory / "reserved"
        self._reserved: int | None = None

    def reserved(self) -> int:
        """Return the reserved bytes. Only the first call needs the disk, which may fail."""
        if self._reserved is None:
            exists = os.path.lexists(self._note) and self.file.exists()
            self._reserved = self._read_note() if exists else 0
        return self._reserved

    def _read_note(self) -> int:
        try:
            return read_checked(self._note, _parse_size)
        except DamagedFile as damage:
            _log.warning("damaged file is rebuilt", path=str(self._note), reason=damage.cause)
        size = _used_size(self.file)
        _extend(self.file, 0, size)
        if self._note.is_dir():
            delete_damaged(self._note)
        self._note_reserved(size)
        return size

    def reserve(self, size: int) -> None:
        _check_size(size)
        if size > (before := self.reserved()):
            self._allocate(self.file, before, size)
            self._note_reserved(size)

    async def create(self, size: int, source: Path | None, mount_point: Path) -> None:
        """Replace the image by a new one. It is mounted at `mount_point` to be filled."""
        _check_size(size)
        try:
            await uninterrupted(asyncio.to_thread(self._stage, size))
            files = 0 if source is None else await asyncio.to_thread(_count_files, source)
            await file_system.make(self._staged, size, files)
            await uninterrupted(asyncio.to_thread(_extend, self._staged, 0, size))
            await self._fill(source, mount_point)
            await uninterrupted(asyncio.to_thread(self._publish, size))
        except BaseException:
            await uninterrupted(file_system.detach(mount_point))
            await uninterrupted(asyncio.to_thread(self._staged.unlink, missing_ok=True))
            raise

    async def extract(self, target: Path, mount_point: Path) -> None:
        """Copy the files out of the image, which is mounted at `mount_point` meanwhile."""
        try:
            async with file_system.loop_device(self.file) as device:
                await file_system.repair(device)
                await file_system.mount(device, mount_point, read_only=True)
            await _copy(mount_point, target)
            await file_system.sync(target)
            await _compare(mount_point, target)
        finally:
            await uninterrupted(file_system.detach(mount_point))
        await file_system.wait_until_released(self.file)

    def flush(self) -> None:
        """Flush what an earlier process wrote: QEMU skips flushes until its first write."""
        _flush(self.file)

    def hashes(self, first: int, count: int) -> list[bytes]:
        found = dict.fromkeys(range(first, first + count), _HASH_OF_HOLE)
        descriptor = os.open(self.file, os.O_RDONLY | os.O_DIRECT)
        try:
            ranges = data_ranges(descriptor, first * CHUNK, (first + count) * CHUNK)
            written = {
                n for start, end in ranges for n in range(start // CHUNK, -(-end // CHUNK))
            }
            with mmap.mmap(-1, CHUNK) as buffer:  # aligned, as direct reads require
                for number in sorted(written):
                    if os.preadv(descriptor, [buffer], number * CHUNK) != CHUNK:
                        raise DataPathError(f"cannot read MiB {number} of {self.file}")
                    found[number] = hashlib.sha256(buffer).digest()[:_HASH_BYTES]
        finally:
            os.close(descriptor)
        return list(found.values())

    def remove(self) -> None:
        if self.directory.exists():
            delete_damaged(self._note)
            self._reserved = 0
            shutil.rmtree(self.directory)
            sync_directory(self.directory.parent)

    def _note_reserved(self, size: int) -> None:
        replace_file(self._note, str(size).encode())
        self._reserved = size

    def _stage(self, size: int) -> None:
        self._staged.unlink(missing_ok=True)
        self._allocate(self._staged, 0, size)

    def _allocate(self, file: Path, start: int, end: int) -> None:
        if end - start > (free := free_space(self.directory)):
            raise NoSpace(
                f"the disk of {self.directory.parent} has {free // 10**6} MB to spare,"
                f" and the volume needs {-((start - end) // 10**6)} MB more"
            )
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        _extend(file, start, end)
        for parent in self.directory.parents[:2]:
            sync_directory(parent)

    async def _fill(self, source: Path | None, mount_point: Path) -> None:
        async with file_system.loop_device(self._staged) as device:
            await file_system.mount(device, mount_point)
            if source is None:
                await asyncio.to_thread(_make_files_directory, mount_point)
            else:
                await _copy(source, mount_point)
                await file_system.unmount(mount_point)  # so that they are read from the disk
                await file_system.mount(device, mount_point, read_only=True)
                await _compare(source, mount_point)
            await file_system.unmount(mount_point)
        await file_system.wait_until_released(self._staged)

    def _publish(self, size: int) -> None:
        _flush(self._staged)
        if self.reserved() > size:  # the note must never promise more than the image has
            self._note_reserved(size)
        self._staged.replace(self.file)
        self._note_reserved(size)


def _parse_size(content: bytes) -> int:
    if (size := int(content)) % CHUNK or not 0 < size <= MAX_SIZE:
        raise ValueError("it is not a volume's size")
    return size


def _used_size(file: Path) -> int:
    """Return the whole MiB that cover an image's file system and all that was written to it."""
    with file.open("rb") as image:
        superblock = os.pread(image.fileno(), _SUPERBLOCK.size, _SUPERBLOCK_AT)
        ends = [end for _, end in data_ranges(image.fileno(), 0, MAX_SIZE)]
    blocks, shift, magic = _SUPERBLOCK.unpack(superblock.ljust(_SUPERBLOCK.size, b"\0"))
    size = blocks * 1024 << shift if magic == _EXT4_MAGIC and shift <= _LARGEST_SHIFT else 0
    return min(-(-max(size, CHUNK, *ends) // CHUNK) * CHUNK, MAX_SIZE)


def _check_size(size: int) -> None:
    if size % CHUNK or not 0 < size <= MAX_SIZE:
        raise DataPathError(f"a volume has whole MiB and at most 1 TiB, not {size} bytes")


def _extend(file: Path, start: int, end: int) -> None:
    """Make the file if needed, and reserve a range of it without changing its content."""
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if os.fstat(descriptor).st_size == 0:
            with contextlib.suppress(OSError):  # only btrfs has it, and needs it to reserve
                fcntl.ioctl(descriptor, _SET_FLAGS, struct.pack("l", _NO_COPY_ON_WRITE))
        os.ftruncate(descriptor, MAX_SIZE)
        try:
            libc.reserve_space(descriptor, start, end - start)
        except OSError as error:
            is_unused = not any(data_ranges(descriptor, start, end))
            if error.errno == errno.ENOSPC and is_unused:  # it has taken all that was left
                libc.punch_hole(descriptor, start, end - start)
            raise
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _flush(file: Path) -> None:
    with file.open("rb") as opened:
        os.fsync(opened.fileno())


def _count_files(source: Path) -> int:
    return sum(1 for _ in tree_comparison.entries(source))


def _make_files_directory(root: Path) -> None:
    (root / FILES_DIRECTORY).mkdir()
    (root / FILES_DIRECTORY).chmod(0o755)
    users_file.create(root / FILES_DIRECTORY)


async def _copy(source: Path, target: Path) -> None:
    command = "cp", "--archive", "--no-target-directory"
    await file_system.run("copy the files", *command, str(source), str(target))


async def _compare(original: Path, copy: Path) -> None:
    stop = threading.Event()
    try:
        difference = await asyncio.to_thread(
            tree_comparison.first_difference, original, copy, stop
        )
    finally:
        stop.set()
    if difference:
        raise DataPathError(f"the files were not copied exactly: {printable(difference)}")

"""A small ext4 file system under a node's images, which tests can fill or cut off."""

import contextlib
import fcntl
import os
import struct
from pathlib import Path

from agent.replication.qemu import file_system

_SIZE = 160 << 20
_SHUTDOWN, _WITHOUT_JOURNAL_FLUSH = 0x8004587D, 2


class ScratchDisk:
    """Mounted at `directory` during an `async with` block."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._file = directory, directory.with_suffix(".disk")

    async def __aenter__(self) -> ScratchDisk:
        self._directory.parent.mkdir(parents=True)
        self._file.touch()
        os.truncate(self._file, _SIZE)
        await file_system.make(self._file, _SIZE, 0)
        await self.recover()
        return self

    async def __aexit__(self, *_: object) -> None:
        await file_system.detach(self._directory)
        self._file.unlink()

    def fail(self) -> None:
        """Fail all I/O from now on, and lose what was not flushed."""
        descriptor = os.open(self._directory, os.O_RDONLY)
        fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_JOURNAL_FLUSH))
        os.close(descriptor)

    async def recover(self) -> None:
        await file_system.detach(self._directory)
        async with file_system.loop_device(self._file) as device:
            await file_system.mount(device, self._directory)

    def fill(self) -> None:
        with (self._directory / "filler").open("wb") as file:
            for step in (1 << 20, 4096):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
        assert os.statvfs(self._directory).f_bavail == 0

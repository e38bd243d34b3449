"""The copies on this node; implements `DataPath`."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from agent.replication.data_path import DataPathError
from agent.replication.free_space import free_space
from agent.replication.qemu.daemons import Daemons
from agent.replication.qemu.image import Image
from agent.replication.qemu.launcher import Launcher
from agent.replication.qemu.local_copy import QemuCopy
from shoal.common.host.programs.qemu_programs import find_qemu
from shoal.common.linux.inotify import Inotify


def _installed_program() -> str:
    return find_qemu().storage_daemon


class QemuDataPath:
    """Keeps each volume in a directory of its `uid`. It makes directories as it needs them.

    Args:
        images: a directory on a disk.
        run: a directory in memory, for keys, sockets and mounts.
        cgroup: for the processes.
        ports: where servers may listen.
        program: returns the path of `qemu-storage-daemon` before each start; may block.
    """

    def __init__(
        self,
        *,
        images: Path,
        run: Path,
        cgroup: str,
        ports: range,
        program: Callable[[], str] = _installed_program,
    ) -> None:
        self._images, self._run, self._ports, self._program = images, run, ports, program
        self._launcher = Launcher(cgroup)
        self._watches = Inotify()
        self._copies: dict[str, QemuCopy] = {}

    def copy(self, uid: str) -> QemuCopy:
        if uid not in self._copies:
            if not uid.replace("-", "").isalnum():
                raise DataPathError(f"{uid!r} is not the ID of a volume")
            daemons = Daemons(self._run / uid, self._launcher, self._program)
            image = Image(self._images / uid)
            self._copies[uid] = QemuCopy(image, daemons, self._ports, self._watches)
        return self._copies[uid]

    async def free_space(self) -> int:
        return await asyncio.to_thread(free_space, self._images)

    async def close(self) -> None:
        for copy in self._copies.values():
            copy.close()
        self._launcher.close()

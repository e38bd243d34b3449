"""Keeps containers from getting empty volumes while the volumes' disk is not mounted.

An owner may mount a disk at the directory of all volumes or of one, or link such a directory
to a disk.
"""

import asyncio
from collections.abc import Iterable

from agent.plugins.shares import BoundPath, ShareNotMounted, Shares
from agent.volumes.local_driver import Volumes
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY


class VolumeDisks:
    """The disks of this host's plain volumes. An empty name stands for a new anonymous one."""

    def __init__(self, shares: Shares, volumes: Volumes) -> None:
        self._shares = shares
        self._volumes = volumes
        self._device = self._current_device()
        self._has_waited = False
        self._loading = asyncio.Lock()

    async def check(self, names: Iterable[str]) -> None:
        """Check the disks of these volumes, and read the volumes of a disk that came late.

        Raises:
            ShareNotMounted: a disk is not mounted.
        """
        if not (paths := self._paths(names)):
            return
        try:
            await self._shares.check(map(BoundPath, paths))
        except ShareNotMounted:
            self._has_waited = True
            raise
        async with self._loading:
            device = await asyncio.to_thread(self._current_device)
            if self._has_waited or device != self._device:
                await asyncio.to_thread(self._volumes.load_late)
                self._device, self._has_waited = device, False

    async def remember(self, names: Iterable[str]) -> None:
        """Expect the disks that these volumes are on now, also after a reboot."""
        await self._shares.remember(self._paths(names), of_volumes=True)

    def _paths(self, names: Iterable[str]) -> list[str]:
        volumes = self._volumes
        paths = (
            volumes.directory / name / FILES_DIRECTORY
            if name and not self._has_own_mount(name)
            else volumes.directory
            for name in names
        )
        return list(dict.fromkeys(map(str, paths)))

    def _has_own_mount(self, name: str) -> bool:
        """Whether the agent mounts the volume's files, so the disk has only its record."""
        volumes = self._volumes
        has_options = name in volumes and bool(volumes.get(name).options)
        return has_options or volumes.is_replicated(name)

    def _current_device(self) -> int | None:
        try:
            return self._volumes.directory.stat().st_dev
        except FileNotFoundError:
            return None

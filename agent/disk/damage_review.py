"""Repairs the files that have a spare copy, and keeps the reports about files up to date."""

import asyncio

from shoal.common.cluster.vital_files import vital_files
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles

_SECONDS = 5.0


class DamageReview:
    """Looks for changed files regularly: disks fail and users delete files at any time."""

    def __init__(self, config: HostConfig) -> None:
        self._damaged = DamagedFiles(config.state, config.run)
        self._vital = vital_files(config)
        self._seen: dict[int, object] = {}
        self._handled: dict[int, object] = {}

    async def run(self) -> None:
        """Review until cancelled."""
        while True:
            await asyncio.to_thread(self.review)
            await asyncio.sleep(_SECONDS)

    def review(self) -> None:
        """Damage counts once two reviews have seen it, as a writer may be between two files."""
        for index, files in enumerate(self._vital):
            signature = files.signature()
            if signature == self._handled.get(index):
                continue
            if signature == self._seen.get(index) or not files.damages():
                files.repair(self._damaged)
                if not (files.damages() and files.has_spare()):  # else the disk has refused
                    self._handled[index] = signature
            self._seen[index] = signature
        self._damaged.review()

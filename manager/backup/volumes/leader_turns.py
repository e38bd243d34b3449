"""The work on the leader at which the backups of volumes take turns."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from manager.backup.volumes.admission import upkeep_places
from manager.backup.volumes.running_jobs import memory_of
from manager.state.view import View
from shoal.common.aio.copy_watch import unmeasured
from shoal.model.ids import NodeID


class LeaderTurns:
    """`marking` is held while a job gives the storage its mark."""

    def __init__(self, view: View, leader: NodeID) -> None:
        self.marking = asyncio.Lock()
        self._view = view
        self._leader = leader
        self._upkeep: asyncio.Semaphore | None = None

    @asynccontextmanager
    async def upkeep(self) -> AsyncIterator[None]:
        """Wait until the leader's memory has room for another check or prune."""
        if self._upkeep is None:
            self._upkeep = asyncio.Semaphore(upkeep_places(memory_of(self._view, self._leader)))
        with unmeasured():
            await self._upkeep.acquire()
        try:
            yield
        finally:
            self._upkeep.release()

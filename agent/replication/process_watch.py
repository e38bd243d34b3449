"""Wakes a replicator at once when a process of its copy ends or has an I/O error."""

import asyncio

import structlog

from agent.replication.copy import Copy
from agent.replication.data_path import DataPathError

_log = structlog.get_logger(__name__)


class ProcessWatch:
    """Waits for a change of the processes that were last observed."""

    def __init__(self, copy: Copy) -> None:
        self._copy = copy
        self._watched: object = None
        self._task: asyncio.Task[None] | None = None

    def follow(self, group: asyncio.TaskGroup) -> None:
        seen = self._copy.observed
        processes = (seen.server, seen.link, seen.sink, seen.engine)
        if processes != self._watched:
            self.stop()
            self._watched = processes
            self._task = group.create_task(self._watch(), name="volume processes")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._watched = None

    async def _watch(self) -> None:
        try:
            await self._copy.local.changed()
        except (DataPathError, OSError) as error:  # the replicator's regular turns remain
            _log.warning("volume not watched", volume=self._copy.name, reason=str(error))
        else:
            self._watched = None
            self._copy.woken.set()

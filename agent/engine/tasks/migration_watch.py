"""Tells whether a starting task of a built image shows signs of a migration.

The task is protected only while it does, so that a broken release is rolled back quickly.
"""

import asyncio
import math
from collections.abc import Callable
from datetime import datetime

import structlog

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.records import MountPoint
from agent.engine.tasks.migration_signs import Signs, find_signs
from shoal.common.clock import monotonic
from shoal.model.assignment import AssignedTask
from shoal.model.errors import Conflict

_log = structlog.get_logger(__name__)

LOOK_SECONDS = 1.0
_SILENT_SECONDS = 3.0
"""Most programs listen by then."""
_CONNECTION_SECONDS = 5.0
"""How long a closed connection counts, since a script connects again for each step."""


class MigrationWatch:
    """Watches one start of a container. `task` returns its latest assignment."""

    def __init__(
        self,
        engine: Engine,
        container: Container,
        task: Callable[[], AssignedTask],
        now: Callable[[], float] = monotonic,
    ) -> None:
        self._engine = engine
        self._container = container
        self._task = task
        self._now = now
        self._found = Signs()
        self._connected_at = -math.inf
        self._next_look = now() + _SILENT_SECONDS
        self._check_seconds = 0.0
        self._spared_at: datetime | None = None

    @property
    def is_on(self) -> bool:
        """Whether a later look may find a sign."""
        return self._task().migration_watch is not None and not self._found.listens

    async def sign(self, *, is_urgent: bool = False) -> str:
        """Return what shows a migration now, or "". An urgent call awaits no first look."""
        if not self.is_on:
            return ""
        if self._now() >= self._next_look or (is_urgent and self._spared_at is None):
            await self._look()
        if self._found.listens:
            return ""
        if self._found.written:
            return f"it has written to {self._found.written}"
        is_connected = self._now() < self._connected_at + _CONNECTION_SECONDS
        return f"it is connected to {self._found.database}" if is_connected else ""

    def spares(self, sign: str, started_at: datetime, checked_at: datetime) -> bool:
        """Whether a task that its last check has left unhealthy keeps running.

        After a migration, the check gets the time again that it took to fail first.
        """
        if sign:
            self._check_seconds = (
                self._check_seconds or (checked_at - started_at).total_seconds()
            )
            self._spared_at = checked_at
        return self._spared_at is not None and (
            (checked_at - self._spared_at).total_seconds() <= self._check_seconds
        )

    async def _look(self) -> None:
        container, watch = self._container, self._task().migration_watch
        try:
            pids = [container.state.pid, *await self._engine.runtime.pids(container.id)]
        except Conflict:  # it has exited
            return
        others = (c for c in self._engine.registry if c is not container and c.state.running)
        shared = {mount.source for other in others for mount in _data_mounts(other)}
        data = [] if self._found.written else _data_mounts(container)
        servers = watch.servers if watch is not None else ()
        self._next_look = self._now() + LOOK_SECONDS
        try:
            found = await asyncio.to_thread(find_signs, pids, data, shared, servers)
        except OSError as error:
            _log.warning(
                "cannot look for a migration", container=container.id, error=str(error)
            )
            return
        if found.database:
            self._connected_at = self._now()
        self._found = found._replace(
            database=found.database or self._found.database,
            written=found.written or self._found.written,
        )


def _data_mounts(container: Container) -> list[MountPoint]:
    return [m for m in container.record.mounts if m.rw and m.type in ("volume", "bind")]

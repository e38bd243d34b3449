"""Decides when to read etcd's metrics again. One reading costs etcd about 15 ms of CPU time."""

import math

from manager.store.memory import Memory
from shoal.common.clock import monotonic

IDLE_SECONDS = 600.0
"""Without a new revision, only failed transactions or a restart of etcd change its usage."""


class UsageReadings:
    """A reading is due after `seconds` if the store has changed, else after `IDLE_SECONDS`."""

    def __init__(self, memory: Memory, seconds: float = 0.0) -> None:
        self._memory = memory
        self._seconds = seconds
        self._revision = 0
        self._read_at = -math.inf

    def is_due(self) -> bool:
        pause = IDLE_SECONDS if self._memory.revision == self._revision else self._seconds
        return monotonic() >= self._read_at + pause

    def note(self, revision: int) -> None:
        """Record a reading that began at this revision of the memory."""
        self._revision, self._read_at = revision, monotonic()

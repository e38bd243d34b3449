"""Waits, at a machine's shutdown, until the managers have moved this node's tasks."""

import asyncio

import structlog

from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

SILENCE_SECONDS = 4.0
"""The wait ends if no manager with a quorum answers for this long. An election is shorter."""


class ShutdownWait:
    """Follows this node's sessions, and what their managers answer."""

    def __init__(self) -> None:
        self._is_connected = False
        self._may_stop = False
        self._lost_at = monotonic()
        self._answered_at = float("-inf")
        self._changed = asyncio.Event()

    def session_opened(self) -> None:
        self._is_connected = True

    def session_ended(self) -> None:
        if self._is_connected:
            self._is_connected, self._lost_at = False, monotonic()

    def answered(self, may_stop: bool) -> None:
        self._may_stop, self._answered_at = may_stop, monotonic()
        self._changed.set()

    async def wait(self, at_most: float) -> bool:
        """Return when the containers may stop; False if the managers still ask for time."""
        limit = monotonic() + at_most
        heard_at = monotonic() if self._is_connected else self._lost_at
        while not self._may_stop:
            silent_at = max(heard_at, self._answered_at) + SILENCE_SECONDS
            if (seconds := min(limit, silent_at) - monotonic()) <= 0:
                return silent_at < limit and _ending("no manager has a quorum")
            self._changed.clear()
            await wait_for_event(self._changed, seconds)
        return _ending("the managers have released this node")


def _ending(reason: str) -> bool:
    _log.info("waiting no longer", reason=reason)
    return True

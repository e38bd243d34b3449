"""Waits, at a machine's shutdown, until the managers have moved this node's tasks."""

import asyncio

from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.model.shutdowns import MOVE_SECONDS

SILENCE_SECONDS = 4.0
"""The wait ends if no manager with a quorum answers for this long. An election is shorter."""


class ShutdownWait:
    """Follows this node's sessions, and what their managers answer."""

    def __init__(self) -> None:
        self._is_connected = False
        self._gets_answers = False
        self._may_stop = False
        self._lost_at = monotonic()
        self._answered_at = float("-inf")
        self._changed = asyncio.Event()

    def session_opened(self, *, gets_answers: bool) -> None:
        self._is_connected, self._gets_answers = True, gets_answers
        self._changed.set()

    def session_ended(self) -> None:
        if self._is_connected:
            self._is_connected, self._lost_at = False, monotonic()

    def answered(self, may_stop: bool) -> None:
        self._may_stop, self._answered_at = may_stop, monotonic()
        self._changed.set()

    async def wait(self) -> str:
        """Return when the containers may stop, with the reason."""
        limit = monotonic() + MOVE_SECONDS
        heard_at = monotonic() if self._is_connected else self._lost_at
        while not self._may_stop:
            if self._is_connected and not self._gets_answers:
                return "the manager's version moves no tasks"
            silent_at = max(heard_at, self._answered_at) + SILENCE_SECONDS
            if (seconds := min(limit, silent_at) - monotonic()) <= 0:
                return "the time is up" if limit <= silent_at else "no manager has a quorum"
            self._changed.clear()
            await wait_for_event(self._changed, seconds)
        return "the managers have released this node"

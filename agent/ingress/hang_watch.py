"""Notices a Traefik that answers nothing, and decides when to replace it."""

import asyncio
import math
from collections.abc import Awaitable, Callable

from agent.ingress.reload_timer import STUCK_SECONDS, ReloadTimer
from shoal.common.clock import monotonic

_TICK_SECONDS = 1.0
_SILENT_TICKS = 3
_MAX_PATIENCE_SECONDS = 600
_FORGET_SECONDS = 1800.0


class Patience:
    """How long this node's Traefik may hang. It doubles while replacements hang too."""

    def __init__(self) -> None:
        self._seconds = STUCK_SECONDS
        self._killed_at = -math.inf

    def seconds(self, now: float) -> int:
        return self._seconds if now - self._killed_at < _FORGET_SECONDS else STUCK_SECONDS

    def note_kill(self, now: float) -> None:
        self._seconds = min(2 * self.seconds(now), _MAX_PATIENCE_SECONDS)
        self._killed_at = now


class HangWatch:
    """Waits for the answers of one Traefik task.

    Attributes:
        is_silent: it has left the current request unanswered for some seconds.
    """

    def __init__(self, patience: Patience) -> None:
        self._patience = patience
        self.is_silent = False

    async def answer(
        self, pid: int, ask: Callable[[], Awaitable[int | None]], may_kill: Callable[[], bool]
    ) -> int | None:
        """Return the status from `ask`, which is repeated while it fails. None: Traefik hangs.

        A request has no timeout, so a slow answer counts. Time in which Traefik waits for a
        processor or for swap does not count, because a replacement would wait too.
        """
        async with asyncio.TaskGroup() as group:
            asking = group.create_task(_first_status(ask), name="Traefik's answer")
            try:
                await self._wait(pid, asking, may_kill)
            finally:
                self.is_silent = False
            if asking.done():
                return asking.result()
            asking.cancel()
        self._patience.note_kill(monotonic())
        return None

    async def _wait(
        self, pid: int, asking: asyncio.Task[int], may_kill: Callable[[], bool]
    ) -> None:
        if (await asyncio.wait([asking], timeout=_TICK_SECONDS))[0]:
            return
        timer, ticks = ReloadTimer(pid), 0
        while not (await asyncio.wait([asking], timeout=_TICK_SECONDS))[0]:
            timer.tick()
            ticks += 1
            self.is_silent = ticks >= _SILENT_TICKS
            if may_kill() and timer.has_idled(self._patience.seconds(monotonic())):
                return


async def _first_status(ask: Callable[[], Awaitable[int | None]]) -> int:
    while True:
        if (status := await ask()) is not None:
            return status
        await asyncio.sleep(_TICK_SECONDS)

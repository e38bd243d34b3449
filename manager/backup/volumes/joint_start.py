"""Lets the backups of a member group begin to read at the same time."""

import asyncio
from collections.abc import Iterable
from datetime import datetime

from shoal.common.aio.waiting import wait_for_event

_LONGEST_WAIT_SECONDS = 60.0


class JointStart:
    """Backups that were started together. `due` is when the last of them became due."""

    def __init__(self, keys: Iterable[str], due: datetime) -> None:
        self.due = due
        self._awaited = set(keys)
        self._complete = asyncio.Event()

    def leave(self, key: str) -> None:
        """Keep the others from waiting for this backup."""
        self._awaited.discard(key)
        if not self._awaited:
            self._complete.set()

    async def wait(self, key: str) -> None:
        """Wait until the others are ready too, but not for a node that does not answer."""
        self.leave(key)
        await wait_for_event(self._complete, _LONGEST_WAIT_SECONDS)

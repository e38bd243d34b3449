"""Sends the progress of services to a client."""

from collections.abc import Awaitable, Callable, Iterable

from shoal.common.clock import monotonic
from shoal.model.api.apps.deploys import DeployEvent, Progress
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS
from shoal.model.apps.warnings import Note

Send = Callable[[DeployEvent], Awaitable[None]]

POLL_SECONDS = 0.5
REST_SECONDS = 0.05
"""The minimum polling interval: a busy cluster changes constantly."""


class ProgressLines:
    """Sends the lines that have changed, and keeps a quiet connection alive."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._shown: dict[tuple[str, str], Progress] = {}
        self._sent_at = monotonic()

    async def show(self, lines: Iterable[Progress], notices: Iterable[Note] = ()) -> None:
        for line in lines:
            if self._shown.get((line.kind, line.name)) != line:
                self._shown[line.kind, line.name], self._sent_at = line, monotonic()
                await self._send(DeployEvent(progress=line))
        for notice in notices:
            await self._send(DeployEvent.of(notice))
        if monotonic() > self._sent_at + KEEP_ALIVE_SECONDS / 2:
            self._sent_at = monotonic()
            await self._send(DeployEvent())

"""Streams the progress lines and notes of a deploy check that runs within a request."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from manager.apps.rollout.reporting.progress import Send
from shoal.common.deploy_checks.interfaces import Display
from shoal.common.deploy_checks.verification import unchecked_summary
from shoal.model.api.apps.deploys import DeployEvent, Progress, Verdict
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS
from shoal.model.apps.warnings import Note
from shoal.model.errors import ClusterError


class _Events:
    """A `Display` that queues progress events for the client."""

    def __init__(self) -> None:
        self.queue = asyncio.Queue[DeployEvent]()
        self._shown: dict[tuple[str, str], Progress] = {}

    def update(self, progress: Progress) -> None:
        if self._shown.get((progress.kind, progress.name)) != progress:
            self._shown[progress.kind, progress.name] = progress
            self.queue.put_nowait(DeployEvent(progress=progress))

    def note(self, text: Note) -> None:
        self.queue.put_nowait(DeployEvent.of(text))


async def send_check(
    send: Send, before: Verdict, check: Callable[[Display], Awaitable[Verdict]]
) -> None:
    """Run a check and stream its events; on error, send verdict `before` as failed."""
    events = _Events()

    async def run() -> None:
        try:
            verdict = await check(events)
        except* ClusterError as errors:
            summary = unchecked_summary(before.status.name, str(errors.exceptions[0]))
            verdict = replace(before, succeeded=False, summary=summary)
        events.queue.put_nowait(DeployEvent(verdict=verdict))

    async with asyncio.TaskGroup() as group:
        checking = group.create_task(run(), name="deploy checks")
        event = DeployEvent()
        try:
            while event.verdict is None:
                event = DeployEvent()  # an empty one keeps the connection alive
                with suppress(TimeoutError):
                    async with asyncio.timeout(KEEP_ALIVE_SECONDS / 2):
                        event = await events.queue.get()
                await send(event)
        except ConnectionError:  # the client has left
            checking.cancel()

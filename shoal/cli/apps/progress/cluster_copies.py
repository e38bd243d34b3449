"""Shows the progress of the copies that the cluster runs while a command waits for them."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial

from shoal.cli.apps.progress.copy_display import CopyRow
from shoal.cli.apps.progress.display import Display, open_display
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.model.api.routes.shoal_routes import RUNNING_COPIES
from shoal.model.errors import ClusterError
from shoal.model.volumes.copy_progress import RunningCopy

_QUIET_SECONDS = 3.0
"""A shorter wait shows nothing, and costs no request."""
_POLL_SECONDS = 2.0


class ClusterCopies:
    """The copies of one app, or of all. Without a `display`, it opens one while any runs."""

    def __init__(self, client: Client, app: str, display: Display | None) -> None:
        self._client = client
        self._app = app
        self._display = display
        self._own_display: Display | None = None
        self._stack = ExitStack()
        self._rows: dict[str, CopyRow] = {}
        self.is_wanted = asyncio.Event()

    async def follow(self) -> None:
        """Poll once `is_wanted`. The command's own wait reports an outage or a refusal."""
        await self.is_wanted.wait()
        await asyncio.sleep(_QUIET_SECONDS)
        follower = Follower(pace=partial(Pace, _POLL_SECONDS), announce=lambda _: None)
        follower.patience, path = math.inf, RUNNING_COPIES.path()
        query = {"app": self._app}
        read = partial(self._client.call, "GET", path, list[RunningCopy], query=query)
        with suppress(ClusterError):
            while True:
                self._show({_title(copy): copy for copy in await follower.poll(read)})

    def _show(self, copies: dict[str, RunningCopy]) -> None:
        for title in self._rows.keys() - copies.keys():
            self._rows.pop(title).discard()
        now = monotonic()
        for title, copy in copies.items():
            if title not in self._rows:
                name = f"for the {copy.subject}"
                self._rows[title] = CopyRow(self._opened(), title, now, name)
            self._rows[title].show(copy.progress, now)

    def _opened(self) -> Display:
        if (display := self._display or self._own_display) is None:
            display = self._stack.enter_context(open_display("Copying data", "auto"))
            self._own_display = display
        return display

    def clear(self) -> None:
        """Remove the bars until the next poll, so that the command can print to stdout."""
        self._show({})
        self._stack.close()
        self._own_display = None


def _title(copy: RunningCopy) -> str:
    place = f" on {copy.node}" if copy.node else ""
    return f"{copy.subject[:1].upper()}{copy.subject[1:]}{place}"


@asynccontextmanager
async def showing_copies(
    client: Client, app: str = "", display: Display | None = None, *, is_wanted: bool = True
) -> AsyncIterator[ClusterCopies]:
    """Show the copies for as long as the block takes."""
    copies = ClusterCopies(client, app, display)
    if is_wanted:
        copies.is_wanted.set()
    try:
        async with alongside(copies.follow()):
            yield copies
    finally:
        copies.clear()

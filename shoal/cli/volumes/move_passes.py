"""Asks a manager for the passes that copy one moving volume, and shows their progress."""

import sys

from msgspec.structs import replace

from shoal.cli.apps.progress.copy_display import showing_copy
from shoal.cli.client.json_lines import json_lines
from shoal.cli.volumes.host_volume import HostVolume
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import VOLUME_MOVE_PASS, VOLUME_REMOVE
from shoal.model.api.volume_moves import MoveEvent, MovePass
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.volumes.copy_progress import CopyProgress

_SHORT_PASS_SECONDS = 20.0
"""After a pass that took longer, another one is worth its time."""
_SWAP_SECONDS = 10.0
_SHRINKING = 0.7
"""Passes that take more than this share of the one before do not catch up with the service."""


class MovingVolume:
    """The copy of `source` on the node of `target`."""

    def __init__(
        self, source: HostVolume, target: HostVolume, size: int | None, *, force: bool
    ) -> None:
        self._source = source
        self._target_name = target.hostname
        self._request = MovePass(
            volume=source.name, source=source.node, target=target.node, force=force, size=size
        )
        self._token = ""
        self.has_partial_copy = False
        self.is_handed_over = False

    @property
    def is_copied_whole(self) -> bool:
        return self._request.is_whole

    async def fetch_images(self) -> None:
        """Have the target fetch the images of the volume's services while they run."""
        request, named = replace(self._request, is_of_images=True), ""
        path = VOLUME_MOVE_PASS.path()
        async with self._source.client.stream("POST", path, body=request) as chunks:
            async for event in json_lines(chunks, MoveEvent):
                if event.error:
                    raise Unavailable(f"volume {request.volume} was not moved: {event.error}")
                if event.warning:
                    print(f"warning: {printable(event.warning)}", file=sys.stderr)
                elif event.image not in ("", named):
                    named = event.image
                    line = f"Fetching image {named} on {self._target_name}"
                    print(printable(line), file=sys.stderr)
                elif event.is_last:
                    return
        raise Unavailable(f"volume {request.volume} was not moved: the manager has stopped")

    async def copy_in_advance(self) -> float:
        """Make one pass while the services run; return its seconds."""
        began = monotonic()
        if not self._request.is_whole:
            await self._run_pass(self._request, f"Copying {self._source.name}")
        return monotonic() - began

    async def copy_last_changes(self, hold: str) -> None:
        """Complete the partial copy while the services are stopped."""
        if not self._request.is_whole:
            title = f"Last changes of {self._source.name}"
            await self._run_pass(replace(self._request, hold=hold), title)

    async def hand_over(self, hold: str) -> None:
        """Give the target its volume: the completed copy, or else a whole one."""
        # Only the answer tells whether an interrupted swap must be taken back.
        patience = 0 if self.is_copied_whole else _SWAP_SECONDS
        await uninterrupted(self._hand_over(hold), patience)

    async def _hand_over(self, hold: str) -> None:
        name = self._source.name
        request = replace(self._request, hold=hold, token=self._token)
        if (last := await self._follow(request, f"Copying {name}")).obstacle:
            raise FailedPrecondition(f"volume {name} was not moved: {last.obstacle}")
        self.has_partial_copy, self.is_handed_over = False, True

    async def take_back(self) -> None:
        """Make the target's volume a partial copy again. No service may have used it."""
        query = {"name": self._source.name, "node": self._request.target, "keep": "1"}
        await self._source.client.send("DELETE", VOLUME_REMOVE.path(), query=query)
        self.has_partial_copy, self.is_handed_over = True, False

    async def _run_pass(self, request: MovePass, title: str) -> None:
        last = await self._follow(request, title)
        self._token = last.token
        if last.obstacle:
            self._request = replace(self._request, is_whole=True)
            self.has_partial_copy = False
            print(
                f"warning: {request.volume} cannot be copied in advance, so its services stop"
                f" for the whole copy: {printable(last.obstacle)}",
                file=sys.stderr,
            )

    async def _follow(self, request: MovePass, title: str) -> MoveEvent:
        """Return the pass's last event, unless that is an error."""
        progress, client = CopyProgress(), self._source.client
        with showing_copy(title, lambda _: progress):
            async with client.stream("POST", VOLUME_MOVE_PASS.path(), body=request) as chunks:
                self.has_partial_copy = not request.is_whole
                async for event in json_lines(chunks, MoveEvent):
                    if event.error:
                        raise Unavailable(
                            f"volume {request.volume} was not moved: {event.error}"
                        )
                    progress = event.progress or progress
                    if event.is_last:
                        return event
            raise Unavailable(
                f"volume {request.volume} was not moved: the copy was interrupted"
            )


async def copy_in_advance(volumes: list[MovingVolume]) -> None:
    """Repeat passes over all volumes for as long as that shortens the final one."""
    before = float("inf")
    while True:
        seconds = sum([await volume.copy_in_advance() for volume in volumes])
        if seconds < _SHORT_PASS_SECONDS or seconds > before * _SHRINKING:
            return
        before = seconds


async def finish_copies(volumes: list[MovingVolume], hold: str) -> None:
    """The slow steps come first, so that an interruption leaves the target no stale volume."""
    for volume in volumes:
        await volume.copy_last_changes(hold)
    for volume in sorted(volumes, key=lambda volume: not volume.is_copied_whole):
        await volume.hand_over(hold)

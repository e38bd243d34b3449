"""Asks a manager for the passes that copy one moving volume, and shows their progress."""

import sys

from msgspec.structs import replace
from multidict import MultiDict

from shoal.cli.apps.progress.copy_display import showing_copy
from shoal.cli.backup.host_volume import HostVolume
from shoal.cli.client.api import UnknownRoute
from shoal.cli.client.follower import Follower
from shoal.cli.client.json_lines import json_lines
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import HOLD_COPY, VOLUME_MOVE_PASS
from shoal.model.api.volume_moves import MoveEvent, MovePass
from shoal.model.errors import Unavailable
from shoal.model.volumes.copy_progress import CopyProgress

_SHORT_PASS_SECONDS = 20.0
"""After a pass that took longer, another one is worth its time."""
_SHRINKING = 0.7
"""Passes that take more than this share of the one before do not catch up with the service."""


class MovingVolume:
    """The copy of `source` on the node of `target`."""

    def __init__(
        self, source: HostVolume, target: HostVolume, size: int | None, *, force: bool
    ) -> None:
        self._source = source
        self._request = MovePass(
            volume=source.name, source=source.node, target=target.node, force=force, size=size
        )
        self._is_manager_old = False
        self.has_partial_copy = False

    async def copy_in_advance(self) -> float:
        """Make one pass while the services run; return its seconds."""
        began = monotonic()
        if not self._request.is_whole:
            await self._run_pass(self._request, f"Copying {self._source.name}")
        return monotonic() - began

    async def finish(self, hold: str) -> None:
        """Complete the copy while the services are stopped, and make it the target's volume."""
        name = self._source.name
        if not self._request.is_whole:
            await self._run_pass(replace(self._request, hold=hold), f"Last changes of {name}")
        if self._is_manager_old:  # COMPAT(peer 0.6)
            query = MultiDict({"name": name, "force": str(int(self._request.force))})
            labels = (await Follower().ask(self._source.use)).labels
            query.extend([("label", f"{k}={v}") for k, v in labels.items()])
            await self._source.client.send("POST", HOLD_COPY.path(id=hold), query=query)
        elif self._request.is_whole:
            await self._run_pass(replace(self._request, hold=hold), f"Copying {name}")
        self.has_partial_copy = False

    async def _run_pass(self, request: MovePass, title: str) -> None:
        try:
            obstacle = await self._follow(request, title)
        except UnknownRoute:  # COMPAT(peer 0.6)
            obstacle, self._is_manager_old = "the manager runs a release before 0.7", True
        if obstacle:
            self._request = replace(self._request, is_whole=True)
            self.has_partial_copy = False
            print(
                f"warning: the services of {request.volume} stop for the whole copy, because"
                f" copying it in advance has failed: {printable(obstacle)}",
                file=sys.stderr,
            )

    async def _follow(self, request: MovePass, title: str) -> str:
        """Return the pass's obstacle, if any."""
        progress, client = CopyProgress(), self._source.client
        with showing_copy(title, lambda _: progress):
            async with client.stream("POST", VOLUME_MOVE_PASS.path(), body=request) as chunks:
                self.has_partial_copy = not request.is_whole
                async for event in json_lines(chunks, MoveEvent):
                    if event.error:
                        raise Unavailable(
                            f"volume {request.volume} was not moved: {event.error}"
                        )
                    if event.is_last:
                        return event.obstacle
                    progress = event.progress or progress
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

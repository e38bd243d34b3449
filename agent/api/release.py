"""`/shoal/release`: this host's versions, for managers and `shoal upgrade check`."""

import asyncio
from collections.abc import Callable

from aiohttp import web

from shoal import __version__
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.host.release_files import load_member_format
from shoal.model.api.routes import shoal_routes
from shoal.model.releases import HostRelease


class ReleaseHandlers:
    """Reports this host's versions; `state` is the host's state directory."""

    def __init__(self, state: str, manager_version: Callable[[], str]) -> None:
        self._state = state
        self._manager_version = manager_version

    @handles(shoal_routes.HOST_RELEASE)
    async def release(self, call: Call) -> web.StreamResponse:
        member = await asyncio.to_thread(load_member_format, self._state)
        if member is not None and member.version != __version__:
            member = None  # the manager of this version has not started yet
        return call.json(HostRelease(manager_version=self._manager_version(), member=member))

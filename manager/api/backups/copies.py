"""Lists the copies of data that run now. Only the leader's memory has them."""

import msgspec
from aiohttp import web

from manager.api.backend import Backend
from manager.api.leader_relay import read_from_leader
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_sees
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.volumes.copy_progress import RunningCopy


class CopyHandlers:
    """The handler of the running copies."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.RUNNING_COPIES)
    async def running(self, call: Call) -> web.StreamResponse:
        copies = self._backend.copies.all()
        if (answer := await read_from_leader(self._backend, call)) is not None:
            copies = msgspec.json.decode(answer, type=list[RunningCopy])
        app = call.text("app")
        return call.json([c for c in copies if app in ("", c.app) and caller_sees(c.app)])

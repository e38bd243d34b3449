"""`/shoal/v1/host/self-test`: for `shoal cluster create`, `node add` and `doctor`."""

import asyncio

from aiohttp import web

from agent.engine.engine import Engine
from agent.images.store import ImageStore
from agent.self_test.runner import SelfTest
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes


class SelfTestHandlers:
    """Runs one test at a time. A test finishes and cleans up even if its client has left."""

    def __init__(self, engine: Engine, images: ImageStore, clock: Clock) -> None:
        self._engine = engine
        self._images = images
        self._clock = clock
        self._turn = asyncio.Lock()

    @handles(shoal_routes.HOST_SELF_TEST)
    async def run(self, call: Call) -> web.StreamResponse:
        async with self._turn:
            return call.json(await SelfTest(self._engine, self._images, self._clock).run())

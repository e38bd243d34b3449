"""The routes that build. Their code takes megabytes, so the first build loads it."""

import asyncio
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Self

from aiohttp import web

from agent.build.builder.cache_mounts import CacheMounts
from agent.config import AgentConfig
from agent.engine.engine import Engine
from agent.images.store import ImageStore
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router

if TYPE_CHECKING:
    from agent.api.build.buildkit import BuildKitHandlers
    from agent.api.build.handlers import BuildHandlers


class Builds:
    """The builder of a host, with both of its protocols."""

    _classic: "BuildHandlers"
    _buildkit: "BuildKitHandlers"

    def __init__(
        self, config: AgentConfig, engine: Engine, images: ImageStore, clock: Clock
    ) -> None:
        self.cache_mounts = CacheMounts(config.build_caches, clock)
        self._config = config
        self._engine = engine
        self._images = images
        self._clock = clock
        self._stack = AsyncExitStack()
        self._loading = asyncio.Lock()  # a second builder would remove the first one's files
        self._is_loaded = False

    async def __aenter__(self) -> Self:
        await self.cache_mounts.open()
        if any(self._config.builds.glob("*")):  # the builder removes what a dead agent has left
            await self._load()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def build(self, call: Call) -> web.StreamResponse:
        await self._load()
        return await self._classic.build(call)

    async def cancel(self, call: Call) -> web.StreamResponse:
        await self._load()
        return await self._classic.cancel(call)

    async def grpc(self, call: Call) -> web.StreamResponse:
        await self._load()
        return await self._buildkit.grpc(call)

    async def session(self, call: Call) -> web.StreamResponse:
        await self._load()
        return await self._buildkit.session(call)

    async def _load(self) -> None:
        await import_in_thread("agent.api.build.handlers", "agent.api.build.buildkit")
        from agent.api.build.buildkit import BuildKitHandlers
        from agent.api.build.handlers import BuildHandlers
        from agent.build.builder.builder import Builder
        from agent.build.buildkit.server import BuildKitServer

        config, images, clock = self._config, self._images, self._clock
        async with self._loading:
            if not self._is_loaded:
                builder = Builder(self._engine, images, self.cache_mounts, config.builds, clock)
                server = BuildKitServer(
                    await builder.open(), images, config.run / "buildkit", clock
                )
                self._stack.push_async_callback(server.aclose)
                self._classic, self._buildkit = BuildHandlers(server), BuildKitHandlers(server)
                self._is_loaded = True


def add_build_routes(router: Router, builds: Builds) -> None:
    router.add("POST", "/build", builds.build, stream=True)
    router.add("POST", "/build/cancel", builds.cancel)
    router.add("POST", "/grpc", builds.grpc, stream=True)
    router.add("POST", "/session", builds.session, stream=True)

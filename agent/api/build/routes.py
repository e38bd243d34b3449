"""Starts the builder lazily: its code takes megabytes, so the first build imports it."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Self

from agent.build.builder.cache.mounts import CacheMounts
from agent.config import AgentConfig
from agent.engine.engine import Engine
from agent.images.store import ImageStore
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.common.linux.listings import matching


class Builds:
    """Lazily loads this host's builder, for both classic and BuildKit builds."""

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
        self._handlers: tuple[object, ...] = ()
        self._stop_server: Callable[[str], Awaitable[None]] | None = None

    async def __aenter__(self) -> Self:
        await self.cache_mounts.open()
        # the builder cleans up after a crashed agent
        if any(matching(self._config.builds, "*")):
            await self.load()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def forget(self, app: str) -> None:
        """End the builds of a removed review app, and delete its cached files."""
        if self._stop_server is not None:
            await self._stop_server(app)
        await self.cache_mounts.remove_of(app)

    async def load(self) -> tuple[object, ...]:
        """Start the builder on first use, and return its route handlers."""
        await import_in_thread("agent.api.build.handlers", "agent.api.build.buildkit")
        from agent.api.build.buildkit import BuildKitHandlers
        from agent.api.build.handlers import BuildHandlers
        from agent.build.builder.builder import Builder
        from agent.build.buildkit.server import BuildKitServer

        config, images, clock = self._config, self._images, self._clock
        async with self._loading:
            if not self._handlers:
                builder = Builder(self._engine, images, self.cache_mounts, config.builds, clock)
                server = BuildKitServer(
                    await builder.open(), images, config.run / "buildkit", clock
                )
                self._stack.push_async_callback(server.aclose)
                self._stop_server = server.stop_of
                self._handlers = BuildHandlers(server), BuildKitHandlers(server)
        return self._handlers

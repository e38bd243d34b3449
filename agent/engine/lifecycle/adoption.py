"""Takes over the containers of the previous agent. A step that fails is retried."""

import asyncio
from collections.abc import Iterable
from functools import partial

from agent.engine.container import Container
from agent.engine.execs import Execs
from agent.engine.grace_periods import grace_period
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.container_start import ContainerStarter
from agent.engine.lifecycle.retries import RetriedAction, Retries, Work
from shoal.common.aio.concurrent import run_all

_AT_ONCE = 8
_SECONDS = 30.0
"""How long one container may delay the agent's start."""


class Adoption:
    """Adopts containers. `retries` must close before `commands` and `execs` do."""

    def __init__(
        self, lifecycle: Lifecycle, starter: ContainerStarter, execs: Execs, retries: Retries
    ) -> None:
        self._lifecycle = lifecycle
        self._starter = starter
        self._execs = execs
        self._retries = retries
        self._slots = asyncio.Semaphore(_AT_ONCE)

    async def adopt(self, containers: Iterable[Container]) -> None:
        await run_all(self._adopt(container) for container in containers)

    async def _adopt(self, container: Container) -> None:
        steps: list[RetriedAction] = [
            partial(self._lifecycle.adopt, container),
            partial(self._stop_damaged, container),
            partial(self._starter.resume_dns, container),
            partial(self._adopt_execs, container),
        ]
        if container.record.remote_mounts and not container.state.running:
            # Its interrupted start may have left a process that hangs in a mount.
            self._retries.start(container, Work.ADOPT, steps)
            return
        async with self._slots:
            stop_seconds = max(grace_period(container), 0) if container.damage else 0
            await self._retries.run(container, Work.ADOPT, steps, _SECONDS + stop_seconds)

    async def _stop_damaged(self, container: Container) -> None:
        if container.damage:  # a task that replaces it may use the same volumes
            await self._lifecycle.stop(container)
            container.change_state(status="dead", error=container.damage)

    async def _adopt_execs(self, container: Container) -> None:
        if container.state.running:
            await self._execs.adopt(container)

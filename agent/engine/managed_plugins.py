"""Loads the code of managed plugins when the host has one, or a user asks for one."""

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

from agent.engine.events import EventBus
from agent.images.store import ImageStore
from agent.logs.reader import LogReader
from agent.plugins.host import HostPlugins
from agent.plugins.settings import PluginSettings
from agent.runtime.runtime import Runtime
from shoal.common.aio.background import TaskOwner
from shoal.common.linux.inotify import Inotify

if TYPE_CHECKING:
    from agent.plugins.managed.lifecycle import ManagedPlugins


class ManagedPluginLoader(TaskOwner):
    """Owns the plugins' background tasks. Call `open` first."""

    def __init__(
        self,
        host: HostPlugins,
        runtime: Runtime,
        logs: LogReader,
        watches: Inotify,
        events: EventBus,
    ) -> None:
        super().__init__()
        self._host = host
        self._runtime = runtime
        self._logs = logs
        self._watches = watches
        self._events = events
        self.loaded: ManagedPlugins | None = None

    async def open(
        self, settings: PluginSettings, images: ImageStore, stack: AsyncExitStack
    ) -> None:
        """Take over the plugins of an earlier agent, before its containers."""
        self._settings, self._images = settings, images
        await stack.enter_async_context(self)
        if any(settings.state.glob("*")) or images.list(plugins=True):
            await self.load().adopt()

    def load(self) -> "ManagedPlugins":
        from agent.plugins.managed import contents, lifecycle, process

        if self.loaded is None:
            host, images = self._host, self._images
            processes = process.PluginProcesses(
                self._settings, self._runtime, images, self._logs, self._watches
            )
            self.loaded = lifecycle.ManagedPlugins(
                host,
                contents.PluginContents(images),
                processes,
                self._events.publish,
                self._new_task,
            )
        return self.loaded

"""Connects managed plugins to the engine's runtime, logs and events."""

from contextlib import AsyncExitStack

from agent.engine.events import EventBus
from agent.images.store import ImageStore
from agent.logs.reader import LogReader
from agent.loops import RunLoop
from agent.plugins.host import HostPlugins
from agent.plugins.managed.contents import PluginContents
from agent.plugins.managed.lifecycle import ManagedPlugins
from agent.plugins.managed.process import PluginProcesses
from agent.plugins.settings import PluginSettings
from agent.runtime.runtime import Runtime
from shoal.common.aio.background import TaskOwner
from shoal.common.linux.inotify import Inotify
from shoal.common.linux.listings import matching


class ManagedPluginsOwner(TaskOwner):
    """Owns the plugins' background tasks. Call `open` first."""

    def __init__(
        self,
        host: HostPlugins,
        runtime: Runtime,
        logs: LogReader,
        watches: Inotify,
        events: EventBus,
        run_loop: RunLoop,
    ) -> None:
        super().__init__()
        self._host = host
        self._runtime = runtime
        self._logs = logs
        self._watches = watches
        self._events = events
        self._run_loop = run_loop

    async def open(
        self, settings: PluginSettings, images: ImageStore, stack: AsyncExitStack
    ) -> None:
        """Adopt an earlier agent's plugins. Runs before containers are adopted."""
        await stack.enter_async_context(self)
        processes = PluginProcesses(
            settings, self._runtime, images, self._logs, self._watches, self._run_loop
        )
        self.plugins = ManagedPlugins(
            self._host, PluginContents(images), processes, self._events.publish, self._new_task
        )
        if any(matching(settings.state, "*")) or images.list(plugins=True):
            await self.plugins.adopt()

"""Sends container output to log servers (syslog, gelf and so on) and log plugins."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from weakref import WeakValueDictionary

import structlog

from agent.engine.container import Container
from agent.engine.logging.plugins import PluginLogging
from agent.engine.logging.settings import log_source
from agent.logs.forwarding.connection import Connection
from agent.logs.forwarding.formats import ForwardingSource, format_for
from agent.logs.forwarding.forwarder import Forwarder
from agent.logs.reader import LogReader
from agent.loops import Loop, RunLoop
from agent.plugins.host import HostPlugins
from agent.task_delays import reporting_delays
from shoal.common.aio.background import TaskOwner
from shoal.common.clock import monotonic
from shoal.model.api.host_usage import FailingLogServer
from shoal.model.logs.forwarding import FORWARDING_DRIVERS
from shoal.model.logs.options import is_log_plugin
from shoal.model.nodes.plugins import short_name

_log = structlog.get_logger(__name__)


class LogForwarding(TaskOwner):
    """Runs the log forwarders of all containers. Use with `async with`.

    A forwarder outlives its container until the server has received all lines.
    """

    def __init__(self, logs: LogReader, plugins: HostPlugins, run_loop: RunLoop) -> None:
        super().__init__()
        self._logs = logs
        self._run_loop = run_loop
        self._plugin_logging = PluginLogging(plugins.registry, logs)
        self._plugins = plugins
        self._rng = random.Random()  # noqa: S311 - delays, not secrets
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._connections: set[Connection] = set()

    def failing_servers(self) -> tuple[FailingLogServer, ...]:
        """Return each server that lines are waiting for, with the longest wait."""
        failures = [(one.failure, one.server) for one in self._connections if one.failure]
        oldest = {server: failure for failure, server in sorted(failures, reverse=True)}
        return tuple(
            FailingLogServer(address=server, seconds=int(monotonic() - since), error=error)
            for server, (since, error) in oldest.items()
        )

    @asynccontextmanager
    async def starting(self, container: Container) -> AsyncIterator[None]:
        """Open the log plugin stream before a start, and close it if the start fails."""
        lock = self._locks.get(container.id)
        try:
            if is_log_plugin(_driver(container)) and not (lock and lock.locked()):
                await self._plugin_logging.start(container)
            yield
        except Exception:
            self.send_rest(container)
            raise

    def send_rest(self, container: Container) -> None:
        """Send a stopped container's unsent output to its log server or plugin."""
        if _is_forwarded(container):
            self._start_forwarder(container).set()

    @contextmanager
    def forwarding(self, container: Container) -> Iterator[None]:
        """Forward the container's log during the block, then flush the rest."""
        driver = _driver(container)
        if not _is_forwarded(container):
            yield
            return
        ended = self._start_forwarder(container)
        self._plugins.logging[short_name(driver)] += 1
        try:
            yield
        finally:
            self._plugins.logging[short_name(driver)] -= 1
            ended.set()

    def _start_forwarder(self, container: Container) -> asyncio.Event:
        """Start a forwarder; return the event to set when the container exits."""
        ended = asyncio.Event()
        lock = self._locks.setdefault(container.id, asyncio.Lock())
        self._start_task(self._forward(container, ended, lock), f"send log {container.id}")
        return ended

    async def _forward(
        self, container: Container, ended: asyncio.Event, lock: asyncio.Lock
    ) -> None:
        send, name = partial(self._send, container, ended), container.record.name.lstrip("/")
        async with lock:  # output of an earlier run is sent first
            await self._run_loop(Loop("log forwarding", send, of=name, fails_upgrade=False))

    async def _send(self, container: Container, ended: asyncio.Event) -> None:
        try:
            if is_log_plugin(_driver(container)):
                with reporting_delays(partial(container.set_delay, "log")):
                    await self._plugin_logging.forwarder(container).run(ended)
            else:
                forwarder = await self._forwarder(container)
                self._connections.add(forwarder.connection)
                try:
                    await forwarder.run(ended)
                finally:
                    self._connections.remove(forwarder.connection)
        except Exception:
            if not container.removed:
                raise
            _log.exception("the rest of a removed log is not sent", container=container.id)

    async def _forwarder(self, container: Container) -> Forwarder:
        record = container.record
        log_config = record.host_config.log_config
        driver, options = log_config.type, log_config.config
        address = FORWARDING_DRIVERS[driver].address(options)
        source = ForwardingSource(
            logged=log_source(record),
            options=options,
            host=socket.gethostname(),
            command=" ".join(record.command),
            created=record.created_at,
        )
        return Forwarder(
            container.directory,
            await asyncio.to_thread(format_for, driver, source, address),
            Connection(address, options),
            lambda: container.removed,
            self._logs,
            self._rng,
        )


def _is_forwarded(container: Container) -> bool:
    return _driver(container) in FORWARDING_DRIVERS or is_log_plugin(_driver(container))


def _driver(container: Container) -> str:
    return container.record.host_config.log_config.type

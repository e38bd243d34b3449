"""One container's stream to a log plugin: a FIFO of protobuf `LogEntry` messages.

The protocol has no acknowledgements. An entry counts as delivered once the kernel reports that
the plugin has read it from the FIFO. The agent holds only the write end, so it notices when the
plugin exits.

ReadLogs is never called: `docker logs` reads the log file on the host.
"""

import asyncio
import fcntl
import hashlib
import os
import select
import stat
import struct
import termios
from collections.abc import Mapping
from pathlib import Path

import structlog

from agent.logs.forwarding.line_parts import LineParts
from agent.logs.lines import LogLine
from agent.plugins.client import Answer, Plugin, Refused
from agent.plugins.discovery import DOCKER_FIFOS
from agent.plugins.kinds import LOG_DRIVER
from agent.plugins.registry import PluginRegistry
from proto.log_plugin_pb2 import LogEntry
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.common.linux.listings import matching
from shoal.common.random_values import new_hex_id
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_OPEN_SECONDS = 10.0
"""How long to wait for the plugin to open the FIFO after it responds to StartLogging."""
_CHECKS = Backoff(first=0.001, cap=1.0)
"""Polling intervals for a drained FIFO, for which the kernel has no event."""


def encode(line: LogLine) -> bytes:
    """Encode a line as length-prefixed entries."""
    seconds = int(line.instant.replace(microsecond=0).timestamp())
    time = seconds * 10**9 + int(line.time[-10:-1])
    encoded = b""
    for part in LineParts(line):
        entry = LogEntry(source=line.stream, time_nano=time, line=part.text)
        if part.partial is not None:
            entry.partial, about = True, entry.partial_log_metadata
            about.id = hashlib.sha256(part.partial.identity.encode()).hexdigest()
            about.ordinal, about.last = part.partial.ordinal, part.partial.last
        encoded += struct.pack(">I", entry.ByteSize()) + entry.SerializeToString()
    return encoded


class LogStream:
    """A restartable log stream. `delivered`: bytes of the last `send` read by the plugin."""

    def __init__(
        self, registry: PluginRegistry, driver: str, info: Mapping[str, object]
    ) -> None:
        self._registry = registry
        self.driver = driver
        self._info = info
        self._prefix = str(info["ContainerID"])[:32]
        self._plugin: Plugin | None = None
        self._fifo = -1
        self._opens_until = 0.0
        self.delivered = 0

    async def start(self) -> None:
        """Call StartLogging with a new FIFO, unless the stream is open."""
        if self._fifo >= 0:
            return
        plugin = self._plugin = await self._registry.activated(self.driver, LOG_DRIVER)
        await self._stop_all(plugin)  # including those of a previous agent
        file = plugin.fifos / f"{self._prefix}{new_hex_id()[:32]}"
        self._fifo = _make_fifo(file)
        try:
            request = {"File": _as_seen_by(plugin, file), "Info": self._info}
            await plugin.call("LogDriver.StartLogging", request, Answer)
        except BaseException as error:
            self.close()
            if isinstance(error, Refused):
                file.unlink(missing_ok=True)
            raise
        self._opens_until = monotonic() + _OPEN_SECONDS

    async def send(self, data: bytes) -> None:
        """Send data and wait until it is read; raises `OSError` or `ClusterError`."""
        self.delivered = written = 0
        await self.start()
        pauses = _CHECKS.without_jitter()
        while True:
            has_reader = self._has_reader()
            if has_reader and self.delivered == written:
                self._opens_until, pauses = 0.0, _CHECKS.without_jitter()
                written += os.write(self._fifo, memoryview(data)[written:])
            (unread,) = struct.unpack("i", fcntl.ioctl(self._fifo, termios.FIONREAD, bytes(4)))
            self.delivered = max(written - unread, 0)
            if self.delivered == len(data):
                return
            if not has_reader and monotonic() >= self._opens_until:
                raise BrokenPipeError(f"plugin {self.driver} does not read its log stream")
            await asyncio.sleep(next(pauses))

    async def stop(self) -> None:
        """Call StopLogging if the plugin is available, and remove the FIFO."""
        self.close()  # first, because some plugins respond only after EOF
        try:
            await self._stop_all(self._plugin or self._registry.find(self.driver, LOG_DRIVER))
        except (ClusterError, OSError) as error:
            _log.info("log stream not stopped", plugin=self.driver, reason=str(error))

    def close(self) -> None:
        if self._fifo >= 0:
            os.close(self._fifo)
        self._fifo = -1

    def _has_reader(self) -> bool:
        errors = select.poll()
        errors.register(self._fifo, select.POLLERR)
        return not errors.poll(0)

    async def _stop_all(self, plugin: Plugin) -> None:
        for file in matching(plugin.fifos, f"{self._prefix}*"):
            try:
                await plugin.call(
                    "LogDriver.StopLogging", {"File": _as_seen_by(plugin, file)}, Answer
                )
            except Refused as error:  # it was restarted, and does not know the stream
                _log.debug("log stream not stopped", plugin=plugin.name, reason=str(error))
            finally:
                file.unlink(missing_ok=True)


def _as_seen_by(plugin: Plugin, file: Path) -> str:
    return str(file if plugin.root is None else DOCKER_FIFOS / file.name)


def _make_fifo(file: Path) -> int:
    """Create a FIFO in a plugin-writable directory, and return its write end."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.mkfifo(file, 0o600)
    reader = os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
    try:
        if not stat.S_ISFIFO(os.fstat(reader).st_mode):
            raise FileExistsError(f"{file} was replaced")
        return os.open(f"/proc/self/fd/{reader}", os.O_WRONLY | os.O_NONBLOCK)
    finally:
        os.close(reader)

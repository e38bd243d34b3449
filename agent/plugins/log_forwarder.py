"""Follows one container's local log and forwards it to a log plugin in blocks."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from pathlib import Path

import structlog

from agent.logs.forwarding.forwarder import RETRIES, SavedPosition
from agent.logs.lines import LogLine
from agent.logs.reader import LogReader
from agent.plugins.log_stream import LogStream, encode
from agent.task_delays import delayed_by
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_REMOVED_SECONDS = 600.0
"""How long to keep trying to send a removed container's log to the plugin."""
_Encoded = tuple[LogLine, bytes]


class PluginForwarder:
    """Forwards the log lines in a container's directory."""

    def __init__(
        self,
        directory: Path,
        stream: LogStream,
        is_removed: Callable[[], bool],
        logs: LogReader,
    ) -> None:
        self._directory = directory
        self._stream = stream
        self._is_removed = is_removed
        self._logs = logs
        self._position = SavedPosition(directory, is_removed)

    async def run(self, ended: asyncio.Event) -> None:
        """Forward unsent and new lines until `ended` is set and the whole log is sent."""
        with contextlib.closing(self._stream), contextlib.closing(self._position):
            async with asyncio.TaskGroup() as group:
                sending = group.create_task(self._send_log(ended), name="send log")
                await ended.wait()
                while not sending.done():
                    was_removed = self._is_removed()
                    await asyncio.wait([sending], timeout=_REMOVED_SECONDS)
                    if was_removed:
                        sending.cancel()
        await self._stream.stop()

    async def _send_log(self, ended: asyncio.Event) -> None:
        reading = self._logs.read(self._directory, self._position.query, ended, self._unsent)
        async with contextlib.aclosing(reading) as blocks:
            async for block in blocks:
                with delayed_by(f"its log waits for plugin {self._stream.driver}"):
                    await self._send_block(block)

    def _unsent(self, lines: list[LogLine]) -> deque[_Encoded]:
        return deque(
            (line, encode(line)) for line in lines if not self._position.was_sent(line)
        )

    async def _send_block(self, block: deque[_Encoded]) -> None:
        delays, warned = RETRIES.without_jitter(), False
        while block:
            try:
                await self._send_once(block)
            except (ClusterError, OSError) as error:
                self._stream.close()
                if not warned:
                    _log.warning("log plugin not reachable, will retry", reason=str(error))
                warned = True
                await asyncio.sleep(next(delays))

    async def _send_once(self, block: deque[_Encoded]) -> None:
        """Send a block of lines, and drop from it those that the plugin has fully read."""
        try:
            await self._stream.send(b"".join(data for _, data in block))
        finally:
            delivered = self._stream.delivered
            while block and len(block[0][1]) <= delivered:
                line, data = block.popleft()
                delivered -= len(data)
                self._position.advance(line)

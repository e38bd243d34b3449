"""Follows one container's log, and sends each line until it is delivered.

The position is saved next to the log every second, so the next agent resumes there. After a
crash the lines of the last second may be sent twice, but none is skipped. If a log server is
down for long, rotation may delete lines before they are sent.
"""

import asyncio
import contextlib
import errno
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from agent.logs.forwarding.connection import Connection, Message
from agent.logs.forwarding.formats import Format
from agent.logs.forwarding.line_parts import LineParts
from agent.logs.lines import LogLine, instant
from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from shoal.common.aio.backoff import Backoff, RandomSource
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)

POSITION_FILE = "forwarded"
RETRIES = Backoff(first=0.5, cap=15.0)
SAVE_SECONDS = 1.0


class Position(msgspec.Struct, kw_only=True):
    """The forwarding position: the last sent line's time, and the lines sent with it."""

    time: str = ""
    lines: int = 0

    def advance(self, line: LogLine) -> None:
        """Record that a line was sent."""
        if (time := line.time) != self.time:
            self.time, self.lines = time, 0
        self.lines += not line.first_timestamp

    def is_sent(self, line: LogLine) -> bool:
        """Whether a line was sent before. Call it in order, until it returns False."""
        if not self.time:
            return False
        # Of several lines with the same time, those that started earlier come first.
        if line.time == self.time and not line.first_timestamp:
            self.lines -= 1
            is_sent = self.lines >= 0
        else:
            is_sent = line.time <= self.time
        if not is_sent:
            self.time = ""  # all later lines are new, even if the clock was set back
        return is_sent


class SavedPosition:
    """Loads and saves how far a container's log has been forwarded. Close it after use.

    Attributes:
        query: reads the log from about that position; `was_sent` skips lines already sent.
    """

    def __init__(self, directory: Path, is_removed: Callable[[], bool]) -> None:
        self._file = directory / POSITION_FILE
        self._is_removed = is_removed
        self._saving: asyncio.TimerHandle | None = None
        try:
            self._position = read_json(self._file, Position)
        except FileNotFoundError, DamagedFile:  # then lines are sent twice, but none is lost
            self._position = Position()
        before = msgspec.structs.replace(self._position)
        self.was_sent = before.is_sent
        self.query = LogQuery(follow=True, since=instant(before.time) if before.time else None)

    def advance(self, line: LogLine) -> None:
        self._position.advance(line)
        if self._saving is None:
            self._saving = asyncio.get_running_loop().call_later(SAVE_SECONDS, self._save)

    def close(self) -> None:
        if self._saving is not None:
            self._saving.cancel()
            self._save()

    def _save(self) -> None:
        self._saving = None
        if self._is_removed():
            return
        # If the disk is full, the next agent only sends some lines twice.
        with contextlib.suppress(OSError):
            replace_file(self._file, msgspec.json.encode(self._position), sync="none")


class Forwarder:
    """Sends the log lines of one container.

    Args:
        directory: the container's directory, with its log.
        is_removed: returns whether the container was removed, and its log with it.
    """

    def __init__(
        self,
        directory: Path,
        encode: Format,
        connection: Connection,
        is_removed: Callable[[], bool],
        logs: LogReader,
        rng: RandomSource,
    ) -> None:
        self._directory = directory
        self._encode = encode
        self.connection = connection
        self._is_removed = is_removed
        self._logs = logs
        self._rng = rng

    async def run(self, ended: asyncio.Event) -> None:
        """Send all unsent lines, and new ones until `ended` is set and the log is read."""
        position = SavedPosition(self._directory, self._is_removed)
        try:
            reading = self._logs.lines(self._directory, position.query, ended)
            async with contextlib.aclosing(reading) as lines:
                async for line in lines:
                    if position.was_sent(line):
                        continue
                    if line.data != b"\n" and not await self._send_line(line):
                        return
                    position.advance(line)
        finally:
            self.connection.close()
            position.close()

    async def _send_line(self, line: LogLine) -> bool:
        """Retry until the line is delivered; return False if the container is removed first."""
        parts = LineParts(line)
        for part in parts:
            try:
                for message in self._encode(part):
                    if not await self._send_message(message):
                        return False
            except OSError as error:
                if not parts.split(part):
                    _log.warning(
                        "part of a log line is too long for the log server", reason=str(error)
                    )
        return True

    async def _send_message(self, message: Message) -> bool:
        """Retry until it is delivered; return False if the container is removed first.

        Raises:
            OSError: the message is too long.
        """
        delays, warned = RETRIES.delays(self._rng), False
        while True:
            try:
                await self.connection.send(message)
            except OSError as error:
                if error.errno == errno.EMSGSIZE:
                    raise
                if self._is_removed():
                    return False
                if not warned:
                    reason = str(error) or type(error).__name__
                    _log.warning("log server not reachable, will retry", reason=reason)
                warned = True
                await asyncio.sleep(next(delays))
            else:
                return True

"""Waits for a log to grow, without a wake-up for each line of a busy log.

inotify reports each write, so a silent log costs nothing and its next line is noticed at once.
A log with many small writes is polled instead; `Pace` decides when. Used by `reader` and
`rotation`.
"""

import asyncio
import errno
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from agent.logs.files import LOG
from shoal.common.linux import inotify
from shoal.common.linux.inotify import Inotify

_NEW_FILE = inotify.CREATE | inotify.MOVED_TO
_WRITES = 16  # so many are observed before polling, because the change has a cost too
_EMPTY_POLLS = 3  # so many in a row end the polling
_MIN_PAUSE_SECONDS = 0.001
_BURST_BYTES_A_SECOND = 10e6


class Pace:
    """Decides whether a log is polled: neither while it is silent nor in a burst. Pure.

    `polls_a_write`: how many polls cost as much as one wake-up by inotify.
    """

    def __init__(self, polls_a_write: float) -> None:
        self._polls_a_write = polls_a_write
        self._writes = deque[tuple[float, int]](maxlen=_WRITES)
        self._empty_polls = 0
        self._is_polling = False
        self.bytes_a_second = 0.0  # over the last writes

    def should_poll(self, now: float, position: int, pause: float) -> bool:
        """Record the log's size or offset; return whether to check again after `pause`."""
        writes = self._writes
        if not writes or writes[-1][1] != position:
            writes.append((now, position))
            self._empty_polls = 0
        else:
            self._empty_polls += 1
        if len(writes) < _WRITES:
            return False
        seconds = now - writes[0][0]
        size = abs(position - writes[0][1])  # the size falls at a rotation
        self.bytes_a_second = size / seconds if seconds else _BURST_BYTES_A_SECOND
        is_allowed = pause >= _MIN_PAUSE_SECONDS and self.bytes_a_second < _BURST_BYTES_A_SECOND
        if not self._is_polling:
            is_cheaper = seconds < (_WRITES - 1) * pause * self._polls_a_write
            self._is_polling = is_allowed and is_cheaper
        elif not is_allowed or self._empty_polls >= _EMPTY_POLLS:
            self.reset()
        return self._is_polling

    def reset(self) -> None:
        """End the polling, and observe the writes anew."""
        self._is_polling = False
        self._writes.clear()


class LogWatch:
    """One caller's watch of a log; see `watch_log`.

    Attributes:
        changed: ends a wait. A new file in the directory always sets it.
    """

    def __init__(self, watches: Inotify, directory: Path, stack: ExitStack) -> None:
        self._watches = watches
        self._path = directory / LOG
        self.changed = stack.enter_context(watches.watch(directory, _NEW_FILE))
        self._needs_file_watch = stack.enter_context(watches.watch(directory, _NEW_FILE))
        self._needs_file_watch.set()
        self._file_watch = stack.enter_context(ExitStack())

    async def next_write(self) -> None:
        """Return when the log may have changed since the last wait."""
        if self._needs_file_watch.is_set():  # no wait: earlier writes were not reported
            self._file_watch.close()
            self._needs_file_watch.clear()
            with suppress(FileNotFoundError):
                self._watch_writes()
        else:
            await self.changed.wait()
        self.changed.clear()

    def _watch_writes(self) -> None:
        watch = partial(self._watches.watch, mask=inotify.MODIFY, changed=self.changed)
        try:
            self._file_watch.enter_context(watch(self._path))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            # No watch is left; containers use them too. The directory has one already, but the
            # kernel then reports each write until that watch ends.
            self._file_watch.enter_context(watch(self._path.parent))

    async def pause(self, seconds: float) -> None:
        """Wait without being woken by writes."""
        self.ignore_writes()
        timer = asyncio.get_running_loop().call_later(seconds, self.changed.set)
        try:
            await self.changed.wait()
        finally:
            timer.cancel()
        self.changed.clear()

    def ignore_writes(self) -> None:
        """Have the kernel report no writes until `next_write` is called."""
        self._file_watch.close()
        self._needs_file_watch.set()


@contextmanager
def watch_log(watches: Inotify, directory: Path) -> Iterator[LogWatch]:
    """Watch the log in a directory; read it only after this.

    Raises:
        OSError: the directory does not exist, or the kernel's limit of watches is reached.
    """
    with ExitStack() as stack:
        yield LogWatch(watches, directory, stack)

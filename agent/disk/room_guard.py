"""Stops a copy before it fills a disk that others use.

The guard watches the disk and not the copy, so it also holds if the size was only an estimate,
if two copies run at once, or if a container takes the room meanwhile.
"""

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from shoal.common.aio.concurrent import alongside
from shoal.common.clock import monotonic
from shoal.common.linux.disk_space import room_in, room_of
from shoal.model.errors import NO_ROOM_CODE, ClusterError, ResourceExhausted
from shoal.model.formats.units import format_size
from shoal.model.volumes.room import FREE_SOME_SPACE, CopySize, DiskRoom, Fit, compare

_SHORTEST_PAUSE, _LONGEST_PAUSE = 0.005, 0.25
_FASTEST_BYTES, _FASTEST_FILES = 4 * 10**9, 200_000
"""What a copy may write in a second. The guard looks again before that could fill the disk."""
_STOP_SECONDS = 0.5
"""How long a copy may go on writing until it has stopped, on a busy node."""
_LARGEST_MARGIN = 0.2
"""The share of its room that a fast copy may have to leave unused for that reason."""


@asynccontextmanager
async def room_guard(
    directory: Path,
    subject: str,
    size: CopySize | None = None,
    *,
    way: str = FREE_SOME_SPACE,
    reserve: int = 0,
) -> AsyncIterator[None]:
    """Cancel the block, and raise `ResourceExhausted`, before the disk of `directory` is full.

    A `size` that cannot fit is refused before the block. `subject` is as for `compare`, and
    `way` ends the message. `reserve` leaves more bytes free than usual. The block must stop
    writing when it is cancelled, and the caller deletes what was written.
    """
    disk = await asyncio.to_thread(room_of, directory, reserve)
    size = size or CopySize()
    (comparison := compare(subject, size, "", disk)).check(way)
    planned = (size.expected or 0) if comparison.fit is Fit.LIKELY else 0
    watch = _Watch(directory, subject, way, disk, planned)
    try:
        async with alongside(watch.run()):
            yield
    except (ClusterError, OSError) as error:
        if not watch.has_stopped:  # one large write may have been faster than the guard
            await watch.look(cause=error)
        raise


class _Watch:
    """Reads one disk's free room, the more often the less of it is left.

    While the disk has lost no more than the `planned` bytes, the copy is about to end, however
    fast it is.
    """

    def __init__(
        self, directory: Path, subject: str, way: str, first: DiskRoom, planned: int
    ) -> None:
        self._directory = directory
        self._planned = planned
        self._subject = subject
        self._way = way
        self._first = first
        self._recent = deque([(monotonic(), first)])
        self.has_stopped = False

    async def run(self) -> None:
        while True:
            disk = await self.look()
            seconds = disk.usable / _FASTEST_BYTES
            if disk.usable_files is not None:
                seconds = min(seconds, disk.usable_files / _FASTEST_FILES)
            await asyncio.sleep(min(max(seconds, _SHORTEST_PAUSE), _LONGEST_PAUSE))

    async def look(self, cause: Exception | None = None) -> DiskRoom:
        """Raise if the disk would be full by the time that the copy has stopped."""
        found = await asyncio.to_thread(os.statvfs, self._directory)
        now, disk = monotonic(), room_in(found, self._first.reserve)
        while len(self._recent) > 1 and self._recent[1][0] <= now - _STOP_SECONDS:
            self._recent.popleft()
        earlier = self._recent[0][1]
        self._recent.append((now, disk))
        is_as_planned = self._first.free - disk.free <= self._planned
        if _runs_out(disk.usable, 0 if is_as_planned else earlier.usable, self._first.usable):
            raise self._stop(
                f"{format_size(self._first.free)} were free, and Shoal stopped the copy when"
                f" {format_size(disk.free)} were left"
            ) from cause
        files, first_files = disk.usable_files, self._first.usable_files or 0
        if files is not None and _runs_out(files, earlier.usable_files or 0, first_files):
            raise self._stop(
                f"it had {first_files} inodes to spare, and Shoal stopped the copy"
                f" when {files} were left"
            ) from cause
        return disk

    def _stop(self, figures: str) -> ResourceExhausted:
        self.has_stopped = True
        return ResourceExhausted(
            f"the node's disk has no room for {self._subject}: {figures}. The partial copy is"
            f" deleted. {self._way}"
        ).with_code(NO_ROOM_CODE)


def _runs_out(left: int, left_before: int, at_first: int) -> bool:
    return left <= max(min(left_before - left, at_first * _LARGEST_MARGIN), 0)

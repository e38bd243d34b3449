"""Measures the progress of work that copies data, and ends the work if it stays idle.

No duration ends a copy. `watched_copy` makes a block the current copy of its task, and of the
tasks and threads that it starts. The other functions act on the current copy, and do nothing
without one. See "The shape of a copy" in docs/design/backup.md.
"""

import asyncio
import threading
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from shoal.common.aio.concurrent import alongside
from shoal.common.clock import monotonic
from shoal.common.linux.libc import sync_file_system
from shoal.common.linux.process_activity import (
    ActivityProbe,
    Usages,
    process_usages,
    thread_usages,
    written_pages,
)
from shoal.model.errors import Unavailable
from shoal.model.formats.units import go_duration
from shoal.model.volumes.copy_progress import (
    ENDED_SECONDS,
    STALLED_SECONDS,
    CopyMeter,
    CopyProgress,
)

_TICKS_UNTIL_STALLED = 30


class IdleLimits(NamedTuple):
    """The seconds without activity after which a copy has `stalled`, and is `ended`."""

    stalled: float = STALLED_SECONDS
    ended: float = ENDED_SECONDS


LIMITS = IdleLimits()


class CopyStalled(Unavailable):
    """A copy was ended because it had shown no activity. That says nothing about its data."""


class CopyWatch:
    """The state of one copy. Idle time is counted in ticks, so a frozen host adds none.

    Attributes:
        volume: what is copied now; `node` and `step` say where and how.
        limits: None if another process decides, to which this one reports its `progress`.
    """

    def __init__(self, limits: IdleLimits | None) -> None:
        self.limits = limits
        self.outer: CopyWatch | None = None
        self.meter = CopyMeter()
        self.volume = self.node = self.step = ""
        self.idle_seconds = 0.0
        self.is_active = False
        self.reported: CopyProgress | None = None
        self.sources: list[Callable[[], Usages]] = []
        self.unmeasured_blocks = self.replacing_blocks = 0
        self._probe = ActivityProbe()

    @property
    def has_stalled(self) -> bool:
        return self.limits is not None and self.idle_seconds >= self.limits.stalled

    def progress(self) -> CopyProgress:
        """The meter's total also stands for one that a reporting process does not know."""
        progress = self.reported or self.meter.progress(monotonic())
        return replace(
            progress,
            total=progress.total or self.meter.total,
            idle_seconds=0.0 if self.is_active else self.idle_seconds,
        )

    async def run(self, on_tick: Callable[[CopyWatch], None]) -> None:
        """Look for activity until cancelled, or raise `CopyStalled`."""
        limits, tick = self.limits, (self.limits or LIMITS).stalled / _TICKS_UNTIL_STALLED
        while True:
            done = self.meter.done
            await asyncio.sleep(tick)
            has_worked = await self._have_sources_worked(tick)
            is_active = self.is_active or self.unmeasured_blocks or self.meter.done != done
            self.idle_seconds = 0.0 if is_active or has_worked else self.idle_seconds + tick
            self.is_active = False
            self.meter.progress(monotonic())  # the rate needs regular samples
            on_tick(self)
            if limits and self.idle_seconds >= limits.ended and not self.replacing_blocks:
                raise CopyStalled(
                    f"it was ended after {go_duration(limits.ended)} without progress: no data"
                    " moved, and no processor or disk was in use"
                )

    async def _have_sources_worked(self, seconds: float) -> bool:
        sources = tuple(self.sources)

        def sample() -> Usages:
            return {key: usage for source in sources for key, usage in source().items()}

        return self._probe.shows_work(
            await asyncio.to_thread(sample) if sources else {}, seconds
        )


_CURRENT: ContextVar[CopyWatch | None] = ContextVar("copy", default=None)


def current_copy() -> CopyWatch | None:
    return _CURRENT.get()


@asynccontextmanager
async def watched_copy(
    limits: IdleLimits | None = LIMITS, on_tick: Callable[[CopyWatch], None] = lambda _: None
) -> AsyncIterator[CopyWatch]:
    """Run the block as a copy, and end it with `CopyStalled` after `limits.ended`.

    A copy that contains another one waits for it, and is not idle meanwhile.
    """
    watch = CopyWatch(limits)
    if (outer := _CURRENT.get()) is not None:
        watch.outer, watch.replacing_blocks = outer, outer.replacing_blocks
    with unmeasured(), part_of(watch):
        async with alongside(watch.run(on_tick)):
            yield watch


@contextmanager
def part_of(watch: CopyWatch | None) -> Iterator[None]:
    """Make a copy the current one, as for a second request that belongs to it."""
    token = _CURRENT.set(watch)
    try:
        yield
    finally:
        _CURRENT.reset(token)


def begin_counting(total: int | None = None) -> CopyMeter:
    """Count the bytes of a new phase from zero. Bytes that the meter gets are activity."""
    meter = CopyMeter(total)
    if (watch := _CURRENT.get()) is not None:
        watch.meter, watch.reported, watch.is_active = meter, None, True
    return meter


async def counted(
    chunks: AsyncIterable[bytes], total: int | None = None
) -> AsyncIterator[bytes]:
    """Pass on a stream, and count it as a new phase."""
    meter = begin_counting(total)
    async for chunk in chunks:
        meter.add(len(chunk))
        yield chunk


def note_activity() -> None:
    """Note work that the bytes of the progress do not show, such as a finished step."""
    if (watch := _CURRENT.get()) is not None:
        watch.is_active = True


def follow_progress(reported: CopyProgress | None) -> None:
    """Take over what the process that does the work has just reported, if anything."""
    if reported is not None and (watch := _CURRENT.get()) is not None:
        watch.reported = reported
        watch.idle_seconds = min(watch.idle_seconds, reported.idle_seconds)


def watching_processes(
    pids: Callable[[], Iterable[int]], *, is_server: bool = False
) -> AbstractContextManager[None]:
    """Count the activity of processes during the block. `pids` is called in a thread.

    `child_process` does so by itself. Watch a server only while the copy waits for it, or the
    server's other clients would hide a hang.
    """
    return _watching(lambda: process_usages(pids(), is_server=is_server))


def watching_writeback() -> AbstractContextManager[None]:
    """Count the host's disk writes during a block that waits for them, as a sync does."""
    return _watching(written_pages)


async def in_watched_thread[**P, T](
    work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Like `asyncio.to_thread`, and the thread's activity counts."""

    def run() -> T:
        with _watching(partial(thread_usages, (threading.get_native_id(),))):
            return work(*args, **kwargs)

    return await asyncio.to_thread(run)


async def sync_watched(directory: Path) -> None:
    """Write a directory's file system to disk."""
    with watching_writeback():
        await asyncio.to_thread(sync_file_system, directory)


def _watching(source: Callable[[], Usages]) -> AbstractContextManager[None]:
    watch = _CURRENT.get()
    return nullcontext() if watch is None else _listed(watch.sources, source)


@contextmanager
def _listed[T](items: list[T], item: T) -> Iterator[None]:
    items.append(item)
    try:
        yield
    finally:
        items.remove(item)


@contextmanager
def unmeasured() -> Iterator[None]:
    """Mark a wait for something with its own watch or limit, such as an image pull."""
    watch = _CURRENT.get() or CopyWatch(None)
    watch.unmeasured_blocks += 1
    try:
        yield
    finally:
        watch.unmeasured_blocks -= 1
        watch.is_active = True


@contextmanager
def replacing_data() -> Iterator[None]:
    """Mark the phase that replaces data. A stall in it is a problem, but ends nothing."""
    watch = _CURRENT.get() or CopyWatch(None)
    watch.replacing_blocks += 1
    try:
        yield
    finally:
        watch.replacing_blocks -= 1
        watch.is_active = True

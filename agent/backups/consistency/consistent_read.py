"""One read of a volume by restic or tar, which notes for the next one why it was torn.

If files are being rewritten before the read, the reader gets a view with copies of one instant.
Afterwards, every file that it read in place is checked, and every file that was renamed is
looked up among the saved ones. A read that a file has spoiled is worth repeating, because the
next one knows that file.
"""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from agent.backups.consistency.changes import Changes, ChangeWatch, Skip, Wanted
from agent.backups.consistency.instant_copy import Pause, PauseFailed
from agent.backups.consistency.moved_files import MovedFiles, SavedFiles
from agent.backups.consistency.open_files import OpenFiles
from agent.backups.consistency.partial_copy import PartialCopy
from agent.backups.consistency.torn_reads import TornRead, TornReads
from agent.backups.files.inner_mounts import LeftOutMounts
from agent.backups.files.volume_walk import Visit
from agent.disk.file_ids import file_id
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.backups.volume_jobs import MAX_READS
from shoal.model.errors import ClusterError, Conflict
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

_RECENT_NS = 60 * 10**9
_OBSERVED_SECONDS = 0.25
_OBSERVED_AFTER_SECONDS, _STILL_CHANGING_NS = 1.0, 5 * 10**9
_MAX_REMEMBERED = 2000
_SMALL_BYTES, _MAX_SMALL_BYTES = 16 << 20, 256 << 20
"""A quiet file that may change next is copied as a precaution, within these bounds."""
_NO_MOUNTS = LeftOutMounts()
ListSaved = Callable[[], Awaitable[SavedFiles]]
"""Returns what a read has saved. It is called only if a file may have been renamed."""


class Writers(msgspec.Struct, frozen=True):
    """A volume's containers. Without `pause`, `why_not_paused` gives the reason."""

    open_files: OpenFiles
    pause: Pause | None
    why_not_paused: str = ""


class ConsistentRead:
    """One read of `volume`. `staging` makes a temporary directory on its disk.

    Attributes:
        instant: for `view_of`; None if the reader can use the volume itself.
        obstacle: why the files that are being rewritten were not copied.
        doubt: after the read, why its result may be torn.
        may_repeat: with a doubt, whether another read is likely to do better.
        is_torn: the last read has a doubt, and it lacks a file, no copy was possible, or the
            file is a store's: it is kept open for writing, or is still being rewritten. A file
            that is new, or was rewritten once and closed, such as a visitor's session, only
            gives the doubt.
    """

    def __init__(
        self,
        volume: Path,
        staging: Callable[[], AbstractAsyncContextManager[Path]],
        torn_reads: TornReads,
        skips: Skip = lambda _: False,
        left_out: LeftOutMounts = _NO_MOUNTS,
    ) -> None:
        self._volume = volume
        self._staging = staging
        self._torn_reads = torn_reads
        self._skips: Skip = lambda path: skips(path) or left_out.contains(path)
        self._stop = threading.Event()
        self._watch = ChangeWatch(volume, skips, self._stop, left_out.paths)
        self._since_ns = self._watch.began_ns
        self._earlier = torn_reads.take(volume) or TornRead(
            "", 0, self._since_ns, frozenset(), 0
        )
        self._number = self._earlier.reads % MAX_READS + 1
        self._rewritten = self._earlier.rewritten
        self._frozen = self._earlier.frozen
        self._recent_ns = self._earlier.since_ns - _RECENT_NS
        self._is_surveyed = False
        self._being_rewritten = frozenset[str]()
        self._copy: PartialCopy | None = None
        self._failure = ""
        self._is_hopeless = False
        self.instant: Path | None = None
        self.obstacle = ""
        self.doubt = ""
        self.may_repeat = False
        self.is_torn = False

    async def survey(self, writers: Writers, visit: Visit = lambda *_: None) -> None:
        """Visit every file. A caller that needs them too does this early, and saves a walk."""
        if not self._is_surveyed:
            self._is_surveyed = True
            await in_watched_thread(
                self._watch.survey, self._recent_ns, writers.open_files, visit
            )

    @asynccontextmanager
    async def reading(self, writers: Writers, list_saved: ListSaved) -> AsyncIterator[None]:
        """The block reads the volume. If it ends normally, `doubt` has the verdict."""
        async with AsyncExitStack() as stack:
            stack.callback(self._stop.set)
            await self.survey(writers)
            changing = await self._observe()
            if self._rewritten:
                await self._copy_rewritten(stack, changing, writers)
            elif self._frozen:
                await self._freeze(stack)
            yield
            await self._judge(writers.open_files, list_saved)

    async def _observe(self) -> set[str]:
        """Note the files that are being rewritten; return all that are changing."""
        # No read follows the last, so it must tell a quiet store that grows from a log.
        since_ns = 0 if self._number == MAX_READS else self._recent_ns
        await in_watched_thread(self._watch.watch, since_ns)
        if self._watch.is_quiet:
            return set()
        await asyncio.sleep(_OBSERVED_SECONDS)
        changes, changing = await in_watched_thread(self._watch.among_active)
        self._being_rewritten = changes.rewritten
        self._rewritten |= changes.rewritten
        return changing

    async def _copy_rewritten(
        self, stack: AsyncExitStack, changing: set[str], writers: Writers
    ) -> None:
        """Copy with them what else changes or may change; failing that, only those files."""
        active = self._watch.active
        is_repeat = bool(self._earlier.reads)
        quiet = (
            path
            for path in sorted(active, key=lambda path: active[path].st_size)
            if is_repeat or active[path].st_ino in writers.open_files.written
        )
        is_small = _small_files()
        likely = changing | {path for path in quiet if is_small(path, active[path])}

        def is_wanted(path: str, status: os.stat_result) -> bool:
            has_changed = status.st_ctime_ns >= self._watch.began_ns
            return has_changed or (is_repeat and is_small(path, status))

        choices: tuple[tuple[frozenset[str], Wanted], ...] = (
            (self._rewritten | likely, is_wanted),
            (self._rewritten, lambda *_: False),
        )
        for paths, wanted in choices:
            try:
                await self._make_copy(stack, paths, wanted, writers.pause)
            except (ClusterError, OSError) as error:
                reasons = filter(None, (printable(str(error)), writers.why_not_paused))
                self._failure = ", and ".join(reasons)
                self._is_hopeless = not isinstance(error, Conflict)  # a task starts or stops
                if isinstance(error, PauseFailed | Conflict):
                    break
            else:
                self._failure, self._is_hopeless = "", False
                return
        if self._being_rewritten:  # those of an earlier read may be quiet now
            self.obstacle = self._describe(self._being_rewritten)

    async def _make_copy(
        self, stack: AsyncExitStack, paths: frozenset[str], wanted: Wanted, pause: Pause | None
    ) -> None:
        known = (status for path, status in self._watch.active.items() if path in paths)
        size = sum({file_id(s): min(s.st_size, s.st_blocks * 512) for s in known}.values())
        async with AsyncExitStack() as attempt:
            target = await attempt.enter_async_context(self._staging())
            copy = self._partial_copy(target, paths, wanted)
            self._since_ns = await copy.make(size, pause)
            self._copy, self.instant = copy, target
            stack.push_async_exit(attempt.pop_all())

    async def _freeze(self, stack: AsyncExitStack) -> None:
        """Hold the entries in place that an earlier read has seen moving."""
        try:
            async with AsyncExitStack() as attempt:
                target = await attempt.enter_async_context(self._staging())
                copy = self._partial_copy(target, (), lambda *_: False)
                await copy.list_directories()
                self._copy, self.instant = copy, target
                stack.push_async_exit(attempt.pop_all())
        except OSError as error:  # the read is checked anyway, and may miss nothing
            _log.warning("directories not frozen", volume=str(self._volume), reason=str(error))

    def _partial_copy(self, target: Path, paths: Iterable[str], wanted: Wanted) -> PartialCopy:
        return PartialCopy(
            self._volume, target, paths, wanted, self._skips, self._frozen, self._watch.began_ns
        )

    async def _judge(self, open_files: OpenFiles, list_saved: ListSaved) -> None:
        copy, reads = self._copy, self._number
        was_read: Wanted = copy.shows_original if copy is not None else lambda *_: True
        changes = await in_watched_thread(self._watch.among_all, self._since_ns, was_read)
        late = await self._rewritten_now(changes)
        missed = await asyncio.to_thread(copy.missed_entries) if copy is not None else ()
        spoilers = changes.rewritten.union(late, missed)
        is_last = reads == MAX_READS or self._is_hopeless
        if not is_last:  # in the last read, these count as files that only grow
            spoilers |= changes.unclear
        lacking = await self._lacking_files(list_saved)
        if lacking:
            self.doubt = Why.RENAMED_FILES(printable(min(lacking))).text
        elif spoilers:
            self.doubt = self._describe(spoilers)
        else:
            if self._frozen:  # a backup with a dump reads the other files twice
                kept = TornRead("", 0, time.time_ns(), frozenset(), self._earlier.at)
                self._torn_reads.add(self._volume, replace(kept, frozen=self._frozen))
            return
        self.may_repeat = not is_last
        active = self._watch.active
        kept_open = {path for path in active if active[path].st_ino in open_files.written}
        stores = {*kept_open, *(late & changes.unclear), *self._being_rewritten}
        has_store = not spoilers.isdisjoint(stores)
        self.is_torn = self._is_hopeless or (is_last and (has_store or bool(lacking)))
        rewritten = frozenset((*self._rewritten, *changes.rewritten, *late)[:_MAX_REMEMBERED])
        reads = reads if self.may_repeat else MAX_READS
        since_ns = self._earlier.since_ns if self.may_repeat else time.time_ns()
        torn_read = TornRead(
            self.doubt, reads, since_ns, rewritten, monotonic(), self.may_repeat, self._frozen
        )
        self._torn_reads.add(self._volume, torn_read)

    async def _lacking_files(self, list_saved: ListSaved) -> set[str]:
        """Return files that a rename has hidden from the reader, and note the directories."""
        watch = self._watch
        shown = self._copy.shown_paths() if self._copy is not None else {}
        moved = MovedFiles(self._volume, watch.before, watch.began_ns, shown, self._stop)
        if not await in_watched_thread(moved.has_suspects):
            return set()
        saved = await list_saved()
        if lacking := await in_watched_thread(moved.missing_from, saved, self._skips):
            frozen = dict.fromkeys((*moved.changed_directories(), *self._frozen))
            self._frozen = tuple(frozen)[:_MAX_REMEMBERED]
        return lacking

    async def _rewritten_now(self, changes: Changes) -> frozenset[str]:
        """Observe the files that had no hash before the read, if they are still changing.

        A store may have been created meanwhile, or have replaced its file with a compacted one.
        """
        later = self._watch.from_now(changes.unwatched)
        await in_watched_thread(later.watch, time.time_ns() - _STILL_CHANGING_NS)
        if later.is_quiet:
            return frozenset()
        await asyncio.sleep(_OBSERVED_AFTER_SECONDS)
        return (await in_watched_thread(later.among_active))[0].rewritten

    def _describe(self, paths: Iterable[str]) -> str:
        detail = self._failure and f" (no copy of one instant was possible: {self._failure})"
        return Why.REWRITTEN_FILES(printable(min(paths)), detail).text


def _small_files() -> Wanted:
    """Return a function that accepts small files until they have used up their room."""
    sizes: dict[str, int] = {}
    total = 0

    def is_small(path: str, status: os.stat_result) -> bool:
        nonlocal total
        fits = status.st_size <= min(_SMALL_BYTES, _MAX_SMALL_BYTES - total)
        if path not in sizes and fits and len(sizes) < _MAX_REMEMBERED:
            sizes[path] = status.st_size
            total += status.st_size
        return path in sizes

    return is_small

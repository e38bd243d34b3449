"""The control loop: waits for changes, runs the deciders and commits their decisions.

Each pass runs the deciders in table order, each on its dirty keys. They share one draft, so
later deciders see earlier changes, and one commit writes everything. Work over the limit waits
for the next pass, which starts once memory includes the last commit. A write conflict drops the
draft and leaves the conflicting keys dirty. Deciders never sleep; they return `wake_at`. A new
leader starts with every key dirty, so nothing is lost.

If a decider raises for a key, or its decision cannot be written, only that key fails
(`failing_keys`): the error is logged, shown in the object if it has an error field, and the key
is retried later.

`manager.daemon.wiring` runs the loop while this manager leads, and cancels it afterwards.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from typing import Protocol

import msgspec
import structlog

from manager.orchestration.control_loop.batching import BATCH_DELAY_SECONDS, BatchDelay
from manager.orchestration.control_loop.failing_keys import (
    NO_ERROR_FIELD,
    ErrorField,
    FailingKeys,
    error_message,
    show_error,
)
from manager.orchestration.control_loop.statistics import LoopStatistics
from manager.orchestration.control_loop.timers import Timers
from manager.orchestration.control_loop.wake_rules import ALL, FindKeys, WakeRule, rules_for
from manager.state.replicas import effective_replicas
from manager.state.view import View
from manager.store.commit import Outcome
from manager.store.draft import Draft
from manager.store.memory import Memory
from shoal.common.aio.pacing import Pace
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.model.changes import Decision, Event, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource, ServiceID

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 0.2
_MANY_TASKS = 1000
"""A decision on this many tasks takes 20 ms, so it runs in a thread."""
MAX_GROUPS = 250
"""Maximum change groups per pass, since managers apply them without yielding.

A group does not count if the pass has already changed its objects: it adds no write.
"""


class Row(msgspec.Struct, frozen=True):
    """A row of the control loop's table: a decider, and the rules that trigger it.

    Attributes:
        all_keys: lists every key, so that a new leader can reconcile them all.
        error_field: where users see that the decider fails.
    """

    name: str
    keys_to_wake: WakeRule
    all_keys: Callable[[View], Iterable[str]]
    decide: Callable[[View, str, datetime, IdSource], Decision]
    error_field: ErrorField = NO_ERROR_FIELD


class Committer(Protocol):
    """Writes groups if their objects are unchanged and this manager still leads."""

    async def commit(self, groups: Sequence[Group]) -> Outcome:
        """Write the groups. Raises `Unavailable` unless all are known to be written."""
        ...


class _Room:
    """Limits the groups of one pass to `MAX_GROUPS`."""

    def __init__(self) -> None:
        self._left = MAX_GROUPS
        self._changed: set[str] = set()

    @property
    def is_used_up(self) -> bool:
        return not self._left

    def take(self, groups: Sequence[Group]) -> Sequence[Group]:
        """Return the groups that still fit, from the first on."""
        for position, group in enumerate(groups):
            objects = {change.object.id for change in group.changes}
            if group.records or not objects <= self._changed:
                if self.is_used_up:
                    return groups[:position]
                self._left -= 1
                self._changed |= objects
        return groups


class ControlLoop:
    """Runs the deciders of a table until cancelled."""

    def __init__(
        self,
        table: Sequence[Row],
        memory: Memory,
        committer: Committer,
        clock: Clock,
        ids: IdSource,
        statistics: LoopStatistics | None = None,
    ) -> None:
        self._statistics = statistics or LoopStatistics()
        self._table = tuple(table)
        self._memory = memory
        self._committer = committer
        self._clock = clock
        self._ids = ids
        self._dirty: tuple[dict[str, None], ...] = tuple({} for _ in self._table)
        self._rules: dict[type, dict[FindKeys, list[int]]] = {}
        self._timers = Timers()
        self._last_time = clock.now()
        self._woken = asyncio.Event()
        self._passes_without_write = 0
        self._failing_keys = FailingKeys()

    async def run(self) -> None:
        stop_listening = self._memory.listen(self._on_events)
        try:
            self._mark_all_dirty()
            for position, row in enumerate(self._table):
                for key in row.error_field.keys_with_error(self._memory):
                    self._failing_keys.add_earlier(position, key)
            self._woken.set()
            batch_delay = BatchDelay()
            while True:
                await self._wait()
                started = monotonic()
                keys = await self._pass()
                self._statistics.add_pass(monotonic() - started)
                if batch_delay.is_due_after(started, keys):
                    await asyncio.sleep(BATCH_DELAY_SECONDS)
        finally:
            stop_listening()

    def _mark_all_dirty(self) -> None:
        for dirty, row in zip(self._dirty, self._table, strict=True):
            dirty.update(dict.fromkeys(row.all_keys(self._memory)))

    def _on_events(self, events: Sequence[Event]) -> None:
        for event in events:
            self._wake_rows(event, self._memory, first=0)
        self._woken.set()

    def _wake_rows(self, event: Event, view: View, *, first: int) -> None:
        """Mark the keys affected by an event as dirty; on error, all keys of the row."""
        kind = type(event.object)
        if kind not in self._rules:
            self._rules[kind] = rules_for(kind, [row.keys_to_wake for row in self._table])
        for find_keys, positions in self._rules[kind].items():
            if positions[-1] < first:
                continue
            try:
                for key in find_keys(event, view):
                    for position in positions:
                        if position >= first:
                            self._dirty[position][key] = None
            except Exception as error:  # noqa: BLE001 - one object's error must not stop others
                for position in (index for index in positions if index >= first):
                    row = self._table[position]
                    about = {"row": row.name, "object": event.object.id}
                    _log.error("cannot find the keys to wake", **about, exc_info=error)
                    self._dirty[position].update(dict.fromkeys(row.all_keys(view)))

    async def _wait(self) -> None:
        """Wait until a key is dirty or the earliest `wake_at` is reached."""
        while True:
            now = self._clock.now()
            if now < self._last_time:  # the clock was set back, so every timer is too late
                self._mark_all_dirty()
            self._last_time = now
            self._mark_dirty(self._timers.take_due(now))
            if any(self._dirty):
                return
            self._woken.clear()
            await wait_for_event(self._woken, self._timers.seconds_until_next(now))

    async def _pass(self) -> frozenset[str]:
        """Decide and commit; return the keys that had changes, except `ALL`."""
        async with self._memory.changing:
            groups, origins, woken = await self._decide()
        self._woken.clear()
        if groups:
            await self._commit(groups, origins, woken)
        return frozenset(key for _, key in origins if key != ALL)

    async def _commit(
        self,
        groups: Sequence[Group],
        origins: Sequence[tuple[int, str]],
        woken: Sequence[tuple[int, str]],
    ) -> None:
        try:
            outcome = await self._committer.commit(groups)
        except Unavailable as error:
            _log.warning("commit may not have been written", reason=str(error))
            self._mark_dirty(woken)
            await asyncio.sleep(RETRY_SECONDS)
            return
        except Exception as error:  # noqa: BLE001 - one object's error must not stop others
            _log.warning("commit failed, writing each key separately", reason=repr(error))
            await self._commit_by_key(groups, origins)
            return
        for position in sorted(outcome.conflicts):
            row, key = origins[position]
            self._dirty[row][key] = None
        if outcome.conflicts:
            self._statistics.conflicts += len(outcome.conflicts)
            _log.info("write conflicts", conflicts=len(outcome.conflicts), groups=len(groups))
        await self._memory.wait_for(outcome.revision)
        await self._pause_after_repeated_conflicts(
            nothing_written=len(outcome.conflicts) == len(groups)
        )

    async def _commit_by_key(
        self, groups: Sequence[Group], origins: Sequence[tuple[int, str]]
    ) -> None:
        """Commit each key's groups separately, to find the key that cannot be written."""
        for origin in dict.fromkeys(origins):
            own = [group for group, of in zip(groups, origins, strict=True) if of == origin]
            try:
                outcome = await self._committer.commit(own)
            except Unavailable as error:
                _log.warning("commit may not have been written", reason=str(error))
                self._mark_dirty([origin])
                await asyncio.sleep(RETRY_SECONDS)
            except Exception as error:  # noqa: BLE001 - one object's error must not stop others
                self._failed(origin, self._clock.now(), error)
            else:
                if outcome.conflicts:
                    self._mark_dirty([origin])
                await self._memory.wait_for(outcome.revision)

    async def _pause_after_repeated_conflicts(self, *, nothing_written: bool) -> None:
        """Pause if several passes in a row wrote nothing.

        That happens to a manager that no longer leads but has not noticed yet. Without a pause
        it would send requests to the store all the time.
        """
        self._passes_without_write = self._passes_without_write + 1 if nothing_written else 0
        if self._passes_without_write > 1:
            await asyncio.sleep(RETRY_SECONDS)

    def _mark_dirty(self, keys: Iterable[tuple[int, str]]) -> None:
        for position, key in keys:
            self._dirty[position][key] = None

    async def _decide(self) -> tuple[list[Group], list[tuple[int, str]], list[tuple[int, str]]]:
        """Run the deciders; return (changes, each change's origin, all visited keys)."""
        draft, pace, room = Draft(self._memory), Pace(), _Room()
        now = self._clock.now()
        groups: list[Group] = []
        origins: list[tuple[int, str]] = []
        visited: list[tuple[int, str]] = []
        is_slow: dict[str, bool] = {}
        for position, row in enumerate(self._table):
            dirty = self._dirty[position]
            for key in tuple(dirty):
                if room.is_used_up and (position, key) in self._failing_keys:
                    return groups, origins, visited  # its error is cleared only once
                visited.append((position, key))
                if key not in is_slow:
                    is_slow[key] = _tasks_behind(self._memory, key) >= _MANY_TASKS
                decide = partial(self._decide_key, (position, key), draft, now)
                decision = await _in_thread(decide) if is_slow[key] else decide()
                if decision.wake_at is not None:
                    self._timers.set((position, key), decision.wake_at)
                if not decision.groups:  # as for most keys
                    del dirty[key]
                    await pace.pause()
                    continue
                if not (taken := room.take(decision.groups)):
                    return groups, origins, visited  # the key keeps its place in the queue
                del dirty[key]
                if len(taken) < len(decision.groups) or len(taken) > MAX_GROUPS:
                    dirty[key] = None  # the next pass decides on the rest
                groups += taken
                origins += [(position, key)] * len(taken)
                await self._apply(taken, draft, position, pace)
                self._record(row, key, taken)
                if key in dirty:
                    return groups, origins, visited
        return groups, origins, visited

    async def _apply(
        self, groups: Sequence[Group], draft: Draft, position: int, pace: Pace
    ) -> None:
        """Show a row's changes to the rows after it."""
        for group in groups:
            for event in draft.apply(group.changes):
                self._wake_rows(event, draft, first=position + 1)
            await pace.pause()

    def _record(self, row: Row, key: str, groups: Sequence[Group]) -> None:
        """Count a decision's groups, and log one line for each of their reasons."""
        self._statistics.decisions[row.name] += len(groups)
        for reason, count in Counter(group.reason for group in groups).items():
            _log.info("decided", row=row.name, key=key, reason=reason, groups=count)

    def _decide_key(self, of: tuple[int, str], draft: Draft, now: datetime) -> Decision:
        """Run a row's decider on a key. If it raises, return changes that show the error."""
        position, key = of
        row = self._table[position]
        try:
            decision = row.decide(draft, key, now, self._ids)
            for failure in decision.failures:
                self._failed(of, now, failure.error, about=failure.object_id)
            if decision.failures or not self._failing_keys.remove(position, key):
                return decision
            groups = (*decision.groups, *row.error_field.set_error(draft, key, "", now))
            return Decision(groups=groups, wake_at=decision.wake_at)
        except Exception as error:  # noqa: BLE001 - one object's error must not stop others
            self._failed(of, now, error)
            sentence = error_message(row.name, error)
            return Decision(groups=show_error(row.error_field, draft, key, sentence, now))

    def _failed(
        self, of: tuple[int, str], now: datetime, error: Exception, *, about: str = ""
    ) -> None:
        """Log the error and schedule a retry."""
        position, key = of
        wake = self._failing_keys.record_failure(position, key, now)
        if wake is None:
            return  # an event woke the key early; the retry is already scheduled
        self._timers.set(of, wake, is_retry=True)
        name = self._table[position].name
        self._statistics.errors += 1
        _log.error("decider failed", row=name, key=about or key, again=wake, exc_info=error)


async def _in_thread(decide: Callable[[], Decision]) -> Decision:
    """Memory must not change until the thread has finished, so a cancellation waits for it."""
    return await uninterrupted(asyncio.to_thread(decide))


def _tasks_behind(memory: Memory, key: str) -> int:
    """Estimate how many tasks a decider will read or create."""
    if not key:
        return len(tuple(memory.pending_tasks()))
    identity = ServiceID(key.rpartition("/")[2])  # a journal's key begins with its app
    service = memory.service(identity)
    wanted = effective_replicas(memory, service) if service is not None else 0
    return max(wanted, len(memory.tasks_of_service(identity)))

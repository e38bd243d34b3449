"""Runs controllers: the manager's background loops that do I/O, unlike pure deciders.

A controller is one coroutine function, `reconcile()`. It reads the current state, does what is
due, and returns the seconds until its next run, or None to run only after a change. The runner
does the waiting, retries with backoff, logs errors, and fences the leader's controllers. Each
controller has its own task, so one that fails or hangs does not affect the others.
`manager.daemon.controller_table` lists them.

Changes do not shorten a backoff, so a failing controller cannot wake itself into a hot loop.
"""

import asyncio
import itertools
import random
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from enum import Enum, auto

import structlog
from msgspec import Struct
from msgspec.structs import replace

from manager.state.view import View
from manager.store.commit import Commit
from manager.store.keys import LEADER_KEY
from manager.store.kv import KV
from manager.store.memory import ChangeFilter, Memory
from shoal.common.aio.background_loops import in_own_task
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.late_imports import import_in_thread
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.changes import Event
from shoal.model.errors import ClusterError
from shoal.model.ids import IdSource
from shoal.model.objects import Object

_log = structlog.get_logger(__name__)

Reconcile = Callable[[], Awaitable[float | None]]

MIN_PAUSE_SECONDS = 0.01
"""Minimum delay between runs, so a controller returning 0 cannot hog the event loop."""
STAGGER_SECONDS = 2.0
"""An overloaded new leader starts its controllers that `can_wait` this far apart."""


class Scope(Enum):
    """Where a controller runs."""

    LEADER = auto()
    """On the leader only: rebuilt for each leadership epoch, and cancelled when it ends."""
    MANAGER = auto()
    """On every manager."""
    HOST = auto()
    """On every real manager, but not in simulation: needs the host's files or etcd process."""


class Controller[Parts](Struct, frozen=True):
    """Declares a controller: how to build it, where it runs and what triggers it.

    Attributes:
        build: creates the controller and returns its `reconcile`.
        woken_by: the kinds of objects whose changes trigger a run.
        only_if: filters the changes that trigger a run. Must be fast and must not raise.
        collects_events: those changes are added to `Context.events`, which it has to empty.
        batch_seconds: the delay between a change and the run, so that changes share a run.
        start_after: the delay before the first run.
        can_wait: its first run in a term is expensive and not urgent; see `STAGGER_SECONDS`.
        retry: the delays after consecutive failures. Changes do not shorten them.
        critical: an error stops the manager instead of being retried.
        needed_if: the controller is built only once this returns true.
        pauses: no run starts while this is true; the take-over triggers one.
        imports: modules that `build` imports late, to save memory until they are needed.
    """

    name: str
    scope: Scope
    build: Callable[[Parts, Context], Reconcile]
    woken_by: tuple[type[Object], ...] = ()
    only_if: ChangeFilter | None = None
    collects_events: bool = False
    batch_seconds: float = 0.0
    start_after: float = 0.0
    can_wait: bool = False
    retry: Backoff = Backoff(first=0.2, cap=30.0)
    critical: bool = False
    needed_if: Callable[[View], bool] = lambda _: True
    pauses: Callable[[View], object] | None = None
    imports: tuple[str, ...] = ()


class Context(Struct, frozen=True):
    """The dependencies that the runner passes to a controller's `build`.

    Attributes:
        commit: writes to the store; on the leader it is fenced by the epoch.
        jobs: runs slow work in the background.
        is_active: False once this manager knows that the controller's epoch has ended.
        leader_silence: how many seconds the previous leader had been unresponsive.
        events: the changes that have triggered a run, if its row has `collects_events`.
    """

    commit: Commit
    jobs: Jobs
    is_active: Callable[[], bool]
    leader_silence: float
    events: list[Event] = []


class _Term(Struct, frozen=True):
    """One epoch of this manager's leadership."""

    epoch: int
    silence: float
    ended: asyncio.Event
    delays: Iterator[float]


class ControllerRunner[Parts]:
    """Runs the controllers of one manager; `parts` is passed to each row's `build`."""

    def __init__(
        self, parts: Parts, kv: KV, memory: Memory, ids: IdSource, rng: random.Random
    ) -> None:
        self._parts = parts
        self._kv = kv
        self._memory = memory
        self._ids = ids
        self._rng = rng
        self._term: _Term | None = None
        self._elected = asyncio.Event()

    async def run(self, table: Iterable[Controller[Parts]]) -> None:
        """Run until cancelled; the leader's controllers run only during `lead`."""
        async with asyncio.TaskGroup() as group:
            for row in table:
                is_leaders = row.scope is Scope.LEADER
                run = self._run_in_each_term(row) if is_leaders else self._run(row, None)
                group.create_task(run, name=row.name)

    async def lead(self, epoch: int, silence: float, *, is_overloaded: bool = False) -> None:
        """Let the leader's controllers run in this epoch, until cancelled.

        Cancelling does not wait for the controllers to stop: a stuck one is fenced, and must
        not keep this manager out of the next election.
        """
        step = STAGGER_SECONDS if is_overloaded else 0.0
        self._term = term = _Term(epoch, silence, asyncio.Event(), itertools.count(step, step))
        self._elected.set()
        try:
            await term.ended.wait()
        finally:
            self._term = None
            self._elected.clear()
            term.ended.set()

    async def _run_in_each_term(self, row: Controller[Parts]) -> None:
        """Run a new controller instance in each epoch, once the previous has stopped."""
        while await self._elected.wait():
            if (term := self._term) is not None:
                async with asyncio.TaskGroup() as group:
                    running = group.create_task(self._run(row, term), name=row.name)
                    await term.ended.wait()
                    running.cancel()

    async def _run(self, row: Controller[Parts], term: _Term | None) -> None:
        delay = next(term.delays) if term is not None and row.can_wait else 0.0
        await asyncio.sleep(row.start_after + delay)
        kinds = row.woken_by + ((PendingTakeOver,) if row.pauses else ())
        events: list[Event] = []
        with (
            self._memory.woken_by(*kinds, only_if=row.only_if) as woken,
            _collecting(self._memory, row, events) if row.collects_events else nullcontext(),
        ):
            async with asyncio.TaskGroup() as group:
                jobs = Jobs(group, woken, _Failures(row, self._rng))
                reconcile = self._guarded(
                    row, replace(self._context(term, jobs), events=events)
                )
                failures = _Failures(row, self._rng)
                while True:
                    woken.clear()
                    try:
                        seconds = await _call(reconcile)
                    except Exception as error:
                        if row.critical:
                            raise
                        await failures.back_off(error)
                    else:
                        failures.reset()
                        await _wait(woken, seconds, row.batch_seconds)

    def _context(self, term: _Term | None, jobs: Jobs) -> Context:
        memory = self._memory
        if term is None:
            return Context(Commit(self._kv, memory, self._ids), jobs, lambda: True, 0.0)
        return Context(
            Commit(self._kv, memory, self._ids, (LEADER_KEY, term.epoch)),
            jobs,
            lambda: memory.epoch == term.epoch and memory.leader is not None,
            term.silence,
        )

    def _guarded(self, row: Controller[Parts], context: Context) -> Reconcile:
        """Wrap a controller to build it on first run, and skip runs after its epoch."""
        built: Reconcile | None = None

        async def reconcile() -> float | None:
            nonlocal built
            if row.pauses and row.pauses(self._memory):
                return None
            if built is None:
                if not row.needed_if(self._memory):
                    return None
                await import_in_thread(*row.imports)
                built = row.build(self._parts, context)
            return await built() if context.is_active() else row.retry.first

        return reconcile


@contextmanager
def _collecting[Parts](
    memory: Memory, row: Controller[Parts], found: list[Event]
) -> Iterator[None]:
    """Add the changes that trigger a controller to `found`."""

    def collect(events: Sequence[Event]) -> None:
        own = (event for event in events if isinstance(event.object, row.woken_by))
        found.extend(event for event in own if not row.only_if or row.only_if(event, memory))

    stop_listening = memory.listen(collect)
    try:
        yield
    finally:
        stop_listening()


class Jobs:
    """A controller's background work, by key. Jobs are cancelled with their controller.

    A job is called again after the seconds that it returns, and ends when it returns None. If
    it raises, it ends after a backoff. The end of a job wakes the controller.
    """

    def __init__(
        self, group: asyncio.TaskGroup, woken: asyncio.Event, failures: _Failures
    ) -> None:
        self._group = group
        self._woken = woken
        self._failures = failures
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    @property
    def running(self) -> list[Hashable]:
        """The keys of the jobs that have not ended."""
        return list(self._tasks)

    def start(self, key: Hashable, job: Reconcile) -> None:
        """Start a job, unless one with this key is running."""
        if key not in self._tasks:
            self._tasks[key] = self._group.create_task(self._run(key, job), name=f"job {key}")

    def cancel(self, key: Hashable) -> None:
        self._tasks.pop(key).cancel()

    async def _run(self, key: Hashable, job: Reconcile) -> None:
        try:
            while (seconds := await _call(job)) is not None:  # noqa: ASYNC110 - a timer
                await asyncio.sleep(max(seconds, MIN_PAUSE_SECONDS))
            self._failures.reset()
        except Exception as error:  # noqa: BLE001 - logged, and the controller tries again
            await self._failures.back_off(error, job=str(key))
        del self._tasks[key]
        self._woken.set()


class _Failures:
    """Logs the consecutive failures of a controller, and waits longer after each."""

    def __init__[Parts](self, row: Controller[Parts], rng: random.Random) -> None:
        self._name = row.name
        self._backoff = row.retry
        self._rng = rng
        self.reset()

    def reset(self) -> None:
        self._count, self._delays = 0, self._backoff.delays(self._rng)

    async def back_off(self, error: Exception, **details: str) -> None:
        """Log the failure, with a traceback unless it is a `ClusterError`; then sleep."""
        self._count += 1
        delay = next(self._delays)
        log = _log.bind(
            controller=self._name, **details, in_a_row=self._count, retry_in=round(delay, 2)
        )
        errors = _leaves(error)
        if all(isinstance(leaf, ClusterError) for leaf in errors):
            log.warning("controller failed", reason=str(errors[0]))
        else:
            log.error("controller failed", exc_info=error)
        await asyncio.sleep(delay)


async def _call(reconcile: Reconcile) -> float | None:
    """Run `reconcile` in its own task, isolating its cancellation from ours."""
    try:
        return await in_own_task(reconcile)
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise
        raise RuntimeError("the controller awaited something that was cancelled") from error


async def _wait(woken: asyncio.Event, seconds: float | None, batch_seconds: float) -> None:
    """Return after `seconds`, or `batch_seconds` after a change if that is sooner."""
    with suppress(TimeoutError):
        async with asyncio.timeout(
            None if seconds is None else max(seconds, MIN_PAUSE_SECONDS)
        ):
            await woken.wait()
            await asyncio.sleep(batch_seconds)


def _leaves(error: Exception) -> list[Exception]:
    if isinstance(error, ExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]

"""Virtual time: an event loop without files and threads, and a clock that uses its time.

Time stops while anything can run, and jumps to the next timer when nothing can. Other tests use
looptime for this, but a simulation must also be the same in every process. So work for threads
is done at once, and tasks are hashed by number, because a TaskGroup cancels its tasks in the
order of a set.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime, timedelta
from typing import Any, override

from shoal.model.objects import EPOCH

Dial = Callable[[asyncio.Protocol, str, int], Awaitable[asyncio.Transport]]

BEGIN = EPOCH + timedelta(days=20000)


_RESOLUTION = 1e-6
MOST_TURNS = 30_000
"""After this many loop iterations without time passing, `on_still` must stop the cause."""


class _Selector:
    """Lets time pass where an event loop normally waits for I/O."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._still = 0

    def select(self, timeout: float | None) -> list[object]:
        if timeout is None:
            raise RuntimeError("deadlock: nothing runs and nothing is waited for")
        self._still = 0 if timeout > 0 else self._still + 1
        if timeout > 0:
            self._loop.pass_time(timeout)
        elif self._still == MOST_TURNS // 2:  # a timer may have fired a rounding error early
            self._loop.pass_time(_RESOLUTION)
        elif self._still == MOST_TURNS:
            self._loop.on_still()
        elif self._still > 2 * MOST_TURNS:
            raise RuntimeError("time stands still, whatever is done about it")
        return []


class _NumberedTask[T](asyncio.Task[T]):
    """A task with the same hash in every process."""

    numbers = itertools.count()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._number = next(self.numbers)
        super().__init__(*args, **kwargs)

    @override
    def __hash__(self) -> int:
        return self._number


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop for one simulation."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 0.0
        self.on_still: Callable[[], None] = lambda: None
        self.dial: Dial | None = None
        self._selector = _Selector(self)
        self._clock_resolution = _RESOLUTION
        self.set_task_factory(_make_task)  # type: ignore[arg-type]

    @override
    def time(self) -> float:
        return self._now

    def pass_time(self, seconds: float) -> None:
        self._now += seconds

    @override
    def run_in_executor[T](  # type: ignore[override]
        self, executor: object, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        del executor
        done: asyncio.Future[T] = self.create_future()
        done.set_result(func(*args))
        return done

    @override
    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.Protocol], host: str, port: int, **_: Any
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Connect to a simulated port; without `dial`, all are closed."""
        if self.dial is None:
            raise ConnectionRefusedError
        protocol = protocol_factory()
        return await self.dial(protocol, host, port), protocol

    def _process_events(self, event_list: list[object]) -> None:
        """Do nothing, because there is no I/O."""

    def _write_to_self(self) -> None:
        """Do nothing, because the loop never sleeps."""


def _make_task[T](
    loop: asyncio.AbstractEventLoop, coro: Coroutine[Any, Any, T], **kwargs: Any
) -> _NumberedTask[T]:
    return _NumberedTask(coro, loop=loop, **kwargs)


def virtual_runner() -> asyncio.Runner:
    """Return the runner of one simulation."""
    _NumberedTask.numbers = itertools.count()
    return asyncio.Runner(loop_factory=VirtualLoop)


def virtual_loop() -> VirtualLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop


def run_virtually[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to completion in virtual time."""
    with virtual_runner() as runner:
        return runner.run(main)


def virtual_test(main: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Return a test that runs in virtual time. Unlike a lambda, it can have markers."""

    def test() -> None:
        run_virtually(main())

    return test


class VirtualClock:
    """Implements `shoal.common.clock.Clock` with the time of the running event loop."""

    def now(self) -> datetime:
        return BEGIN + timedelta(seconds=asyncio.get_running_loop().time())

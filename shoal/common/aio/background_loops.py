"""Keep background loops running: `LoopSupervisor` restarts one that ends, with backoff."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import NoReturn

import structlog
from msgspec import Struct

from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)


class RestartPolicy(Struct, frozen=True, kw_only=True):
    """How a loop is restarted.

    After running for `healthy_after` seconds, the backoff and failure count reset. After
    `give_up_after` consecutive failures (None: never), `Unavailable` is raised, which makes a
    leader step down.
    """

    backoff: Backoff = Backoff(first=0.2, cap=30.0)
    healthy_after: float = 60.0
    give_up_after: int | None = None


DEFAULT_RESTART_POLICY = RestartPolicy()


class LoopSupervisor:
    """Restarts loops that fail or return."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng

    async def keep_running(
        self,
        name: str,
        run: Callable[[], Awaitable[None]],
        policy: RestartPolicy = DEFAULT_RESTART_POLICY,
    ) -> NoReturn:
        """Run a loop forever. Call this inside a TaskGroup, and cancel it to stop.

        A loop that returns without an error is restarted too: these loops should never exit.
        """
        restarts = _Restarts(name, policy, self._rng)
        while True:
            await restarts.pause(await restarts.attempt(run))

    async def run_until_done(
        self,
        name: str,
        run: Callable[[], Awaitable[None]],
        policy: RestartPolicy,
        on_failure: Callable[[Exception, int], None],
    ) -> None:
        """Restart a loop until it returns, or until `on_failure` raises.

        `on_failure` gets each error, and the number of failures in a row.
        """
        restarts = _Restarts(name, policy, self._rng)
        while (error := await restarts.attempt(run)) is not None:
            on_failure(error, restarts.in_a_row)
            await restarts.pause(error)
            del error  # its traceback holds all that the failed run has used


class _Restarts:
    """Counts how often a loop has ended in a row, and backs off."""

    def __init__(self, name: str, policy: RestartPolicy, rng: random.Random) -> None:
        self._name, self._policy, self._rng = name, policy, rng
        self._delays = policy.backoff.delays(rng)
        self._logged = ""
        self.in_a_row = 0

    async def attempt(self, run: Callable[[], Awaitable[None]]) -> Exception | None:
        started = monotonic()
        error = await outcome_of(lambda: in_own_task(run))
        if monotonic() - started >= self._policy.healthy_after:
            self._delays = self._policy.backoff.delays(self._rng)
            self.in_a_row = 0
        self.in_a_row += 1
        return error

    async def pause(self, error: Exception | None) -> None:
        name, in_a_row, delay = self._name, self.in_a_row, next(self._delays)
        if error is None:
            _log.warning("loop ended", loop=name, restart_in=delay)
        elif repr(error) != self._logged or in_a_row.bit_count() == 1:  # else it fills the log
            self._logged = repr(error)
            _log.error(
                "loop failed", loop=name, restart_in=delay, in_a_row=in_a_row, exc_info=error
            )
        if (limit := self._policy.give_up_after) is not None and in_a_row >= limit:
            raise Unavailable(
                f"{name} failed {in_a_row} times in a row"
                + (f", last with: {error}" if error is not None else "")
            ) from error
        await asyncio.sleep(delay)


async def in_own_task[T](run: Callable[[], Awaitable[T]]) -> T:
    """Await `run` in its own task, so an error cannot mask a cancellation.

    Clean-up that fails during a cancellation raises only its error, so a retry loop that
    catches it would never stop.
    """
    async with asyncio.TaskGroup() as group:
        task = group.create_task(outcome_of(run))
    outcome = task.result()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


async def outcome_of[T](run: Callable[[], Awaitable[T]]) -> T | Exception:
    """Return the result of `run`, or the error that it raises."""
    try:
        return await run()
    except Exception as error:  # noqa: BLE001 - the callers report or raise it
        return error

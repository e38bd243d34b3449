"""Polling for a state that no event announces: `eventually` blocks, and `until` is awaited.

Both call `look` until `want` accepts its result, and return that result. An exception of a type
in `ignoring` counts as "not yet"; any other ends the wait, so `look` can assert that waiting
still makes sense. After `seconds` they fail with the source of the condition, the last result,
and the text of `details`, such as a log.
"""

import ast
import asyncio
import functools
import inspect
import itertools
import linecache
import time
from collections.abc import Awaitable, Callable

Errors = type[Exception] | tuple[type[Exception], ...]

NO_QUORUM = "It's possible that too few managers are online"
_MOST_TURNS = 1000


def eventually[T](
    look: Callable[[], T],
    want: Callable[[T], object] = bool,
    seconds: float = 60,
    pause: float = 0.1,
    *,
    ignoring: Errors = (),
    details: Callable[[], str] = str,
) -> T:
    """Poll until the value is as wanted; a look that has begun is never interrupted.

    The pause leaves CPU time to the processes under test. The timeout is generous enough for a
    busy machine. There, a leader election can happen at any time, so a poll that fails for lack
    of quorum is retried.
    """
    began, wait = time.monotonic(), _Wait(look, want, details)
    while True:
        try:
            seen = look()
        except Exception as error:
            lacks_quorum = isinstance(error, AssertionError) and NO_QUORUM in str(error)
            if not (lacks_quorum or isinstance(error, ignoring)):
                raise
            wait.last = error
        else:
            if wait.accepts(seen):
                return seen
        waited = time.monotonic() - began
        if waited >= seconds:
            raise wait.failure(f"{seconds:g} s")
        # Most polls start a process, so poll less often during a long wait.
        time.sleep(min(max(pause, waited / 8), 4 * pause))


async def until[T](
    look: Callable[[], Awaitable[T] | T],
    want: Callable[[T], object] = bool,
    seconds: float | None = 30,
    pause: float = 0.02,
    *,
    ignoring: Errors = (),
    details: Callable[[], str] = str,
) -> T:
    """Poll in the event loop's time, which may be virtual; `look` may return a coroutine.

    The pause is constant, and a look in progress is cancelled at the deadline. With
    `seconds=None`, the caller limits the wait. With `pause=0` no virtual time passes, so the
    limit is a number of turns of the event loop.
    """
    wait = _Wait(look, want, details)
    try:
        async with asyncio.timeout(seconds) as limit:
            for _ in itertools.count() if pause else range(_MOST_TURNS):
                try:
                    seen = look()
                    seen = await seen if inspect.iscoroutine(seen) else seen
                except ignoring as error:
                    wait.last = error
                else:
                    if wait.accepts(seen):
                        return seen
                await asyncio.sleep(pause)
    except TimeoutError:
        if not limit.expired():
            raise
        raise wait.failure(f"{seconds:g} s") from None
    except asyncio.CancelledError as cancelled:  # the caller's timeout shows it as its context
        cancelled.add_note(wait.describe())
        raise
    raise wait.failure(f"{_MOST_TURNS} turns of the event loop")


def any_result(_: object) -> bool:
    """A `want` for a call that is retried until it raises nothing."""
    return True


class _Wait:
    """What is awaited, and the last result or ignored exception."""

    def __init__(self, look: Callable, want: Callable, details: Callable[[], str]) -> None:
        self._look, self._want, self._details = look, want, details
        self.last: object = "nothing, because the first look has not returned"

    def accepts(self, seen: object) -> bool:
        self.last = seen
        return bool(self._want(seen))

    def describe(self) -> str:
        wanted = "true" if self._want is bool else f"accepted by `{_source(self._want)}`"
        kind = f"{type(self.last).__name__}: " if isinstance(self.last, Exception) else ""
        return (
            f"waited for `{_source(self._look)}` to be {wanted}; last seen: {kind}{self.last}"
        )

    def failure(self, limit: str) -> AssertionError:
        return AssertionError(
            f"not within {limit}: {self.describe()}\n{self._details()}".strip()
        )


def _source(function: Callable) -> str:
    """Return the text of a lambda, or the name of another function."""
    if inspect.isfunction(function) and function.__name__ == "<lambda>":
        code = function.__code__
        return _lambdas(code.co_filename).get((code.co_firstlineno, code.co_argcount), "lambda")
    return getattr(function, "__qualname__", None) or repr(function)


@functools.cache  # a simulation cancels many waits
def _lambdas(path: str) -> dict[tuple[int, int], str]:
    """Return a file's lambdas by line and number of arguments, the outermost of each."""
    nodes = reversed(list(ast.walk(ast.parse("".join(linecache.getlines(path))))))
    return {
        (node.lineno, len(node.args.args)): ast.unparse(node)
        for node in nodes
        if isinstance(node, ast.Lambda)
    }

"""Runs coroutines at the same time, and raises the first failure instead of a group."""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from shoal.model.errors import first_of


@contextmanager
def first_error() -> Iterator[None]:
    """Unwrap an exception group raised in the block, and raise its first error."""
    try:
        yield
    except ExceptionGroup as group:
        first = first_of(group)
        raise first from first.__cause__


@asynccontextmanager
async def alongside(*work: Coroutine[Any, Any, object]) -> AsyncIterator[None]:
    """Run coroutines until the block ends. The failure of one ends it, and is raised."""
    with first_error():
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in work]
            yield
            for task in tasks:
                task.cancel()


async def run_all[T](work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return the results in order. The first failure cancels the others, and is raised."""
    with first_error():
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in work]
    return [task.result() for task in tasks]


async def run_by_key[K, T](work: Iterable[tuple[K, Coroutine[Any, Any, T]]]) -> dict[K, T]:
    """Like `run_all`, with each result under the key of its coroutine."""
    pairs = list(work)
    results = await run_all(coroutine for _, coroutine in pairs)
    return {key: result for (key, _), result in zip(pairs, results, strict=True)}

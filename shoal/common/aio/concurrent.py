"""Runs coroutines at the same time, and waits for all of them."""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, TypeVar

from shoal.model.errors import first_of

K = TypeVar("K")
T = TypeVar("T")


async def run_all(work: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return the results in order. The first failure cancels the others, and is raised."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in work]
    except ExceptionGroup as failures:
        first = first_of(failures)
    else:
        return [task.result() for task in tasks]
    raise first  # outside the handler, so that it keeps its own cause and context


async def run_by_key(work: Iterable[tuple[K, Coroutine[Any, Any, T]]]) -> dict[K, T]:
    """Like `run_all`, with each result under the key of its coroutine."""
    pairs = list(work)
    results = await run_all(coroutine for _, coroutine in pairs)
    return {key: result for (key, _), result in zip(pairs, results, strict=True)}

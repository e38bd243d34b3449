"""Blocking work in dedicated threads does not occupy the shared thread pool."""

import asyncio
import socket
import threading
from unittest.mock import patch

import pytest

from shoal.common.aio.dedicated_thread import (
    Lookups,
    resolve_names_in_dedicated_threads,
    run_in_dedicated_thread,
)

MANY = 40


async def test_hung_dns_lookups_do_not_block_the_thread_pool() -> None:
    loop, answer = asyncio.get_running_loop(), threading.Event()

    def silent(host: str, port: int, **wanted: int) -> object:
        answer.wait(20)
        return host, port, wanted

    resolve_names_in_dedicated_threads(loop)
    with patch.object(socket, "getaddrinfo", silent):
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            asked = [group.create_task(loop.getaddrinfo("a", 1, type=2)) for _ in range(MANY)]
            await asyncio.sleep(0)
            await asyncio.to_thread(answer.set)
    answers: list[object] = [task.result() for task in asked]
    assert answers == [("a", 1, {"type": 2})] * MANY


async def test_exception_is_raised_in_the_caller() -> None:
    with pytest.raises(ZeroDivisionError):
        await run_in_dedicated_thread(lambda: 1 // 0)


async def test_unanswered_name_does_not_delay_lookups_of_other_names() -> None:
    loop, answer, asked = asyncio.get_running_loop(), threading.Event(), []

    def look_up(host: str, port: int) -> object:
        asked.append(host)
        return host == "fast" or answer.wait(20)

    resolve_names_in_dedicated_threads(loop)
    with patch.object(socket, "getaddrinfo", look_up):
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            for _ in range(200):
                group.create_task(loop.getaddrinfo("silent", 1))
            await asyncio.sleep(0)
            assert await loop.getaddrinfo("fast", 1)
            answer.set()
    assert asked == ["silent", "fast"]


async def test_thread_of_a_cancelled_lookup_still_counts_against_the_limit() -> None:
    lookups, answer, order = Lookups[None](1), threading.Event(), []

    def first() -> None:
        answer.wait(20)
        order.append("first")

    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        cancelled = group.create_task(lookups.ask(1, first))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        group.create_task(lookups.ask(2, lambda: order.append("second")))
        await asyncio.sleep(0)
        answer.set()
    assert order == ["first", "second"]

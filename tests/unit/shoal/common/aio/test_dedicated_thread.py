"""Blocking work in dedicated threads does not occupy the shared thread pool."""

import asyncio
import socket
import threading
from unittest.mock import patch

import pytest

from shoal.common.aio.dedicated_thread import (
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

"""Blocking work that leaves the threads of all others alone."""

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


async def test_a_silent_name_server_holds_up_nobody_else() -> None:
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
    answers: list[object] = [each.result() for each in asked]
    assert answers == [("a", 1, {"type": 2})] * MANY


async def test_a_failure_is_its_callers() -> None:
    with pytest.raises(ZeroDivisionError):
        await run_in_dedicated_thread(lambda: 1 // 0)

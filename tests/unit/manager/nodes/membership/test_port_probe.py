"""Probing a port with a connection attempt, without waking the listening program."""

import asyncio
import socket
import time

import pytest

from manager.nodes.membership.port_probe import is_host_up, is_listening


@pytest.mark.parametrize(("host", "named"), [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")])
async def test_probe_detects_listener_without_waking_it(host: str, named: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as listener:
        listener.setblocking(False)
        listener.bind((host, 0))
        address = f"{named}:{listener.getsockname()[1]}"
        assert not await is_listening(address)
        assert await is_host_up(address)
        listener.listen()
        assert await is_listening(address)
        assert await is_host_up(address)
        with pytest.raises(BlockingIOError):
            listener.accept()


async def test_busy_event_loop_does_not_miss_a_response():
    loop = asyncio.get_running_loop()

    def block():
        time.sleep(0.15)
        if not probe.done():
            loop.call_soon(block)

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with asyncio.TaskGroup() as group:
            probe = group.create_task(is_host_up(f"127.0.0.1:{closed.getsockname()[1]}"))
            loop.call_soon(block)
    assert probe.result()

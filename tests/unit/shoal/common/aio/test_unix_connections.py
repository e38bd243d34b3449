"""Connections to a Unix socket whose backlog is full."""

import asyncio
import os
import socket

import pytest

from shoal.common.aio.unix_connections import open_unix_streams


@pytest.fixture
def full_listener(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as first:
        listener.bind("socket")
        listener.listen(0)
        first.connect("socket")
        yield listener


async def test_connection_waits_until_the_server_accepts(full_listener) -> None:
    async with asyncio.TaskGroup() as group:
        opening = group.create_task(open_unix_streams("socket"))
        await asyncio.sleep(0.02)
        assert not opening.done()
        full_listener.accept()[0].close()
    _, writer = opening.result()
    writer.write(b"hello")
    writer.close()
    with full_listener.accept()[0] as accepted:
        assert accepted.recv(5) == b"hello"


async def test_server_that_ends_meanwhile_refuses(full_listener) -> None:
    asyncio.get_running_loop().call_later(0.02, full_listener.close)
    with pytest.raises(ConnectionRefusedError):
        await open_unix_streams("socket")


@pytest.mark.usefixtures("full_listener")
async def test_cancelled_wait_leaves_no_descriptor() -> None:
    before = len(os.listdir("/proc/self/fd"))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.02):
            await open_unix_streams("socket")
    assert len(os.listdir("/proc/self/fd")) <= before

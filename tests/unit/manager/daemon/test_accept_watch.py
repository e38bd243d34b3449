"""A port whose connections nobody accepts is noticed; one that is idle or busy is not."""

import asyncio
import errno
import socket
from contextlib import ExitStack

import pytest

from manager.daemon.accept_watch import watch_accepting
from shoal.model.errors import Unavailable
from tests.damage.stalls import stall

pytestmark = pytest.mark.looptime


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


async def watch(listener: socket.socket, seconds: float = 60) -> None:
    async with asyncio.timeout(seconds):
        await watch_accepting(listener.getsockname()[1])


async def test_connection_that_nobody_accepts_ends_the_watch(listener) -> None:
    client = socket.create_connection(listener.getsockname())
    with client, pytest.raises(Unavailable, match="stopped accepting"):
        await watch(listener)


async def test_closed_port_ends_the_watch(listener) -> None:
    asyncio.get_running_loop().call_later(5, listener.shutdown, socket.SHUT_RD)
    with pytest.raises(Unavailable, match="has closed port"):
        await watch(listener)


async def test_idle_port_is_not_mistaken_for_another_that_is_stuck(listener) -> None:
    other = socket.create_server(("127.0.0.1", 0))
    with other, socket.create_connection(other.getsockname()), pytest.raises(TimeoutError):
        await watch(listener)


async def test_slow_listener_in_a_stalled_process_is_left_alone(listener) -> None:
    loop = asyncio.get_running_loop()
    loop.call_later(1, stall, 100)
    with ExitStack() as clients:
        for number in range(10):
            clients.enter_context(socket.create_connection(listener.getsockname()))
            loop.call_later(105 + 5 * number, lambda: listener.accept()[0].close())
        with pytest.raises(TimeoutError):
            await watch(listener, 200)


async def test_lack_of_descriptors_is_waited_out(listener, monkeypatch) -> None:
    def refuse(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "fromfd", refuse)
    with socket.create_connection(listener.getsockname()), pytest.raises(TimeoutError):
        await watch(listener)

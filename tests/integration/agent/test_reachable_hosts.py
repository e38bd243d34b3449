"""Hosts behind a firewall are detected once, not on every pull."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from agent.cluster.reachable_hosts import ANSWER_SECONDS, ReachableHosts
from tests.loopback import free_port


@contextmanager
def silent_port() -> Iterator[str]:
    """An address that drops packets: a listener whose queue is full."""
    with closing(socket.create_server(("127.0.0.1", 0), backlog=0)) as listener:
        address = listener.getsockname()
        with closing(socket.create_connection(address)):
            yield f"127.0.0.1:{address[1]}"


async def seconds_for(hosts: ReachableHosts, *addresses: str) -> tuple[tuple[str, ...], float]:
    loop = asyncio.get_running_loop()
    began = loop.time()
    return await hosts.among(addresses), loop.time() - began


@pytest.mark.looptime
async def test_unresponsive_hosts_are_probed_concurrently_and_cached() -> None:
    hosts = ReachableHosts()
    with (
        silent_port() as one,
        silent_port() as two,
        closing(socket.create_server(("127.0.0.1", 0))) as listener,
    ):
        open_one = f"127.0.0.1:{listener.getsockname()[1]}"
        found, seconds = await seconds_for(hosts, one, open_one, two)
        assert found == (open_one,)
        assert seconds < 2 * ANSWER_SECONDS
        found, seconds = await seconds_for(hosts, one, open_one, two)
        assert found == (open_one,)
        assert seconds < ANSWER_SECONDS / 2
        # the only host with the image is retried
        _, seconds = await seconds_for(hosts, one)
        assert seconds >= ANSWER_SECONDS * 0.9


async def test_host_that_refused_the_connection_is_retried() -> None:
    hosts, port = ReachableHosts(), free_port()
    assert await hosts.among((f"127.0.0.1:{port}",)) == ()
    with closing(socket.create_server(("127.0.0.1", port))):
        assert await hosts.among((f"127.0.0.1:{port}",)) == (f"127.0.0.1:{port}",)

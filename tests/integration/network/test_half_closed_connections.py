"""A client that has closed its sending side can wait for a slow response."""

import asyncio
import socket

import pytest

from tests.integration.network.lab import (
    ADDRESSES,
    ON_GWBRIDGE,
    OUTSIDE,
    Networks,
    flows,
    ingress,
    inside,
    namespace,
    publish,
)
from tests.polling import until

pytestmark = pytest.mark.root


def seconds_left(host: str) -> list[int]:
    return [int(row.split()[4]) for row in flows(host).splitlines() if "CLOSE_WAIT" in row]


async def test_every_host_on_the_way_tracks_the_connection_for_an_hour(
    networks: Networks,
) -> None:
    slow = await networks["b"].attach("slow", ON_GWBRIDGE)
    await publish(networks, ingress(8080, slow))
    with (
        inside(slow.netns_path, lambda: socket.create_server(("", 80))),
        inside(namespace(OUTSIDE), socket.socket) as client,
    ):
        await asyncio.get_running_loop().sock_connect(client, (ADDRESSES["a"], 8080))
        client.shutdown(socket.SHUT_WR)
        await until(lambda: bool(seconds_left("a") and seconds_left("b")))
        assert min(seconds_left("a") + seconds_left("b")) > 3000

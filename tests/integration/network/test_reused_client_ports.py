"""A reused client port is not routed to the backend that reset its last connection."""

import asyncio
import socket
import struct

import pytest

from tests.integration.network.lab import (
    ADDRESSES,
    ON_GWBRIDGE,
    OUTSIDE,
    Networks,
    cut_off,
    ingress,
    inside,
    namespace,
    serving,
)

pytestmark = pytest.mark.root

PUBLISHED = (ADDRESSES["c"], 8080)


def client_socket() -> socket.socket:
    """Return a socket with a fixed port and a timeout below the kernel's 10 s."""
    made = inside(namespace(OUTSIDE), socket.socket)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 8000)
    made.bind(("", 20000))
    return made


async def test_reused_port_reaches_new_backend_after_reset_and_host_loss(
    networks: Networks,
) -> None:
    loop = asyncio.get_running_loop()
    lost = await networks["a"].attach("lost", ON_GWBRIDGE)
    one = await networks["b"].attach("one", ON_GWBRIDGE)
    await networks["c"].set_ingress([ingress(8080, lost)])
    listener = inside(lost.netns_path, lambda: socket.create_server(("", 80)))
    with listener, client_socket() as client:
        await loop.sock_connect(client, PUBLISHED)
        accepted, _ = await loop.sock_accept(listener)
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()
        with pytest.raises(ConnectionResetError):
            await loop.sock_recv(client, 100)
    await networks["c"].set_ingress([ingress(8080, one)])
    async with serving(one.netns_path, "one"):
        with cut_off("a"), client_socket() as client:
            await loop.sock_connect(client, PUBLISHED)
            assert (await loop.sock_recv(client, 100)).startswith(b"one ")

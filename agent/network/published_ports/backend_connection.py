"""Connections from the userland proxy to the backend of a published port."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from agent.network.desired_state import Protocol

_CONNECT_SECONDS = 10.0
_BIND_ADDRESS_NO_PORT = 24  # IP_BIND_ADDRESS_NO_PORT


class RequestedPort(NamedTuple):
    """The protocol, host IP address and published port that a client connected to."""

    protocol: Protocol
    address: str
    port: int


BackendSocket = tuple[socket.socket, tuple[str, int]]
OpenBackend = Callable[[RequestedPort], Awaitable[BackendSocket | None]]
"""Returns a socket in the host's namespace and a backend's address; None without a backend."""


def open_socket(protocol: Protocol, family: int) -> socket.socket:
    """Open a non-blocking socket in this thread's namespace; OSError if it is unsupported."""
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    made = socket.socket(family, kind, socket.IPPROTO_SCTP if protocol == "sctp" else 0)
    made.setblocking(False)
    return made


def bind_source(made: socket.socket, address: str) -> None:
    """Choose the source address, and let `connect` choose the port; close on OSError."""
    try:
        made.setsockopt(socket.IPPROTO_IP, _BIND_ADDRESS_NO_PORT, 1)
        made.bind((address, 0))
    except OSError:
        made.close()
        raise


async def connect_backend(
    open_backend: OpenBackend, requested: RequestedPort
) -> socket.socket | None:
    """Return a socket that is connected to the port's backend; None if there is none."""
    opened = await open_backend(requested)
    if opened is None:
        return None
    made, target = opened
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            await asyncio.get_running_loop().sock_connect(made, target)
    except OSError, TimeoutError:
        made.close()
        return None
    except BaseException:
        made.close()
        raise
    return made

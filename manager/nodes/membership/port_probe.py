"""Probes TCP ports of other hosts, to see whether a program listens or at least the host is up.

An accepted connection means that a program is listening. A refused one means that the host is
up but nothing listens. No response means neither. The listener is not disturbed: the last
packet of the handshake is withheld and a reset is sent instead, as HAProxy's health checks do.
A probe sends a new SYN every 50 ms until one is answered, so that packet loss does not look
like a dead host.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Protocol

from shoal.common.aio.concurrent import run_by_key
from shoal.common.aio.hedged_requests import hedged
from shoal.model.ids import NodeID

TIMEOUT_SECONDS = 0.35
RESEND_SECONDS = 0.05
_RESET = struct.pack("ii", 1, 0)

Probe = Callable[[str], Coroutine[Any, Any, bool]]
"""Probes an address: `is_listening`, `is_host_up`, or a test double."""
Connect = Callable[[str], Coroutine[Any, Any, None]]
"""Sends one SYN to an address and waits for the reply; raises `OSError` unless accepted."""


class TimedProbe(Protocol):
    """A `Probe` whose timeout the caller can set."""

    async def __call__(self, address: str, *, seconds: float = ...) -> bool: ...


async def _connect(address: str) -> None:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probing:
        probing.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        probing.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        await asyncio.get_running_loop().sock_connect(probing, (host, int(port)))


async def is_listening(
    address: str, connect: Connect = _connect, *, seconds: float = TIMEOUT_SECONDS
) -> bool:
    """Whether a program listens at host:port."""
    try:
        await _probe(address, connect, seconds)
    except OSError, TimeoutError:
        return False
    return True


async def is_host_up(address: str, connect: Connect = _connect) -> bool:
    """Whether the host's kernel responds at host:port, even if nothing listens there."""
    try:
        await _probe(address, connect, TIMEOUT_SECONDS)
    except ConnectionRefusedError:
        return True
    except OSError, TimeoutError:
        return False
    return True


async def _probe(address: str, connect: Connect, seconds: float) -> None:
    attempts = max(1, round(seconds / RESEND_SECONDS))
    await hedged(partial(connect, address), RESEND_SECONDS, attempts)


async def probe_all(probe: Probe, addresses: Mapping[NodeID, str]) -> Mapping[NodeID, bool]:
    """Probe all addresses concurrently and return the result for each node."""
    return await run_by_key((node, probe(address)) for node, address in addresses.items())

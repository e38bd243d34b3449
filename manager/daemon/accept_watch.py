"""Notices that gRPC has stopped accepting connections on a port of this process.

After most errors of `accept`, gRPC gives the port up for good, and tells its caller nothing.
asyncio's listeners try again by themselves. This watch reads the kernel's queue of the port, so
it opens no connection and does not depend on a firewall.
"""

import asyncio
import errno
import os
import socket
import stat
import struct
from typing import NoReturn

from shoal.model.errors import Unavailable

CHECK_SECONDS = 2.0
_STUCK_CHECKS, _STUCK_CHECK_SECONDS = 100, 0.1
"""Checks are counted, not timed, so that this process's stalls do not count."""
_TCP_INFO = struct.Struct("24xI")  # of a listening socket, `tcpi_unacked` is its queue's length


async def watch_accepting(port: int) -> NoReturn:
    """Raise `Unavailable` once the port is closed, or nobody takes its waiting connections."""
    listeners = None
    before: dict[int, int] = {}
    stuck = 0
    while stuck < _STUCK_CHECKS:
        try:
            now = _queues(port, listeners)
        except OSError:  # out of descriptors: gRPC waits for some, too
            stuck = 0
        else:
            if not now or len(now) < len(before):
                raise Unavailable(f"gRPC has closed port {port}/tcp")
            is_stuck = any(0 < before.get(number, 0) <= now[number] for number in now)
            stuck = stuck + 1 if is_stuck else 0
            listeners, before = list(now), now
        await asyncio.sleep(_STUCK_CHECK_SECONDS if any(before.values()) else CHECK_SECONDS)
    raise Unavailable(f"gRPC has stopped accepting connections on port {port}/tcp")


def _queues(port: int, descriptors: list[int] | None) -> dict[int, int]:
    """Return the waiting connections of each listener on a port; None searches all."""
    queues = {}
    for descriptor in descriptors or map(int, os.listdir("/proc/self/fd")):
        try:
            length = _queue(port, descriptor)
        except OSError as error:
            if error.errno not in (errno.EBADF, errno.ENOTSOCK):  # closed in the meantime
                raise
        else:
            if length is not None:
                queues[descriptor] = length
    return queues


def _queue(port: int, descriptor: int) -> int | None:
    """Return None unless the descriptor listens on the port."""
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return None
    with socket.fromfd(descriptor, socket.AF_INET6, socket.SOCK_STREAM) as copy:
        if (
            copy.getsockopt(socket.SOL_SOCKET, socket.SO_PROTOCOL) != socket.IPPROTO_TCP
            or not copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
            or copy.getsockname()[1] != port
        ):
            return None
        info = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    return int(_TCP_INFO.unpack(info)[0])

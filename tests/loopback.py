"""Loopback ports for servers that tests start."""

import errno
import socket
from pathlib import Path

_EPHEMERAL_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_FIRST_PORT = 20000
_untried = iter(range(_FIRST_PORT, 65536))


def free_port() -> int:
    """Return a free port that no other call gets, in any process, while this one lives.

    It is no ephemeral port: the kernel could give one of those to any other socket before the
    server has started.
    """
    low, high = map(int, _EPHEMERAL_RANGE.read_text().split())
    for port in _untried:
        if not low <= port <= high and _claim(port):
            return port
    raise LookupError(f"no port above {_FIRST_PORT} is free outside of {low}-{high}")


def _claim(port: int) -> bool:
    with socket.socket(socket.AF_UNIX) as claim, socket.socket() as probe:
        try:
            claim.bind(f"\0shoal-test-port-{port}")
            probe.bind(("", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
        claim.detach()  # the name is taken until the process ends
        return True

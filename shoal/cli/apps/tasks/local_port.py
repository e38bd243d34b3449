"""Opens the loopback port of `shoal forward`."""

import errno
import os
import resource
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from shoal.common.engine_http.port_tunnel import MAX_CONNECTIONS
from shoal.model.errors import FailedPrecondition

_LOOPBACK = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


@contextmanager
def loopback_listeners(port: int, remote_port: int) -> Iterator[list[socket.socket]]:
    """Listen on both addresses of `localhost`, so that neither leads to another server."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)  # 256 on macOS
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4 * MAX_CONNECTIONS), hard))
    with ExitStack() as stack:
        listeners: list[socket.socket] = []
        for family in _LOOPBACK:
            try:
                listeners.append(stack.enter_context(_listen(family, port)))
            except OSError as error:
                if not listeners or error.errno not in _NO_IPV6:
                    raise FailedPrecondition(
                        f"cannot listen on local port {port}:"
                        f" {os.strerror(error.errno or 0).lower()}. Write LOCAL:{remote_port}"
                        f" for another local port, or 0:{remote_port} for any free one"
                    ) from error
            port = listeners[0].getsockname()[1]
        yield listeners


def _listen(family: socket.AddressFamily, port: int) -> socket.socket:
    address = _LOOPBACK[family], port
    # macOS would let this port take the clients of a server that listens on all addresses.
    with socket.socket(family) as probe:
        probe.settimeout(1)
        if port and probe.connect_ex(address) == 0:
            raise OSError(errno.EADDRINUSE, "in use")
    listener = socket.create_server(address, family=family, backlog=MAX_CONNECTIONS)
    listener.settimeout(0)
    return listener

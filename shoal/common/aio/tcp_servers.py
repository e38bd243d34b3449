"""Checks that a new TCP server listens."""

from collections.abc import Sized


def require_sockets(sockets: Sized, host: str, port: int) -> None:
    """Raise OSError if a server has no socket. asyncio ignores an error when it opens one."""
    if not len(sockets):
        raise OSError(
            f"cannot open a socket for port {port} of {host}: file descriptors or memory have"
            " run out, or this host lacks that IP version"
        )

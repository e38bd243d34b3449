"""TCP keep-alive, so that the kernel notices a peer that disappeared without closing."""

import socket

_SECONDS = 15


def enable_keep_alive(connection: socket.socket) -> None:
    """Send a keep-alive probe after every 15 idle seconds."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _SECONDS)

"""Answers API clients with the cause while the agent keeps crashing.

The listening sockets outlive the agent, so clients would otherwise wait forever. Nothing here
blocks: the supervisor's loop polls `descriptors` and calls `serve`.
"""

import contextlib
import os
import socket
from collections.abc import Collection, Iterable

import msgspec

from shoal.common.clock import monotonic

_MAX_CLIENTS = 256
_WAIT_SECONDS = 3.0
"""How long a client may take to begin its request, and then to close the connection."""


class _Client(msgspec.Struct):
    connection: socket.socket
    deadline: float
    is_answered: bool = False


class ErrorResponder:
    """Responds to each request with status 503 and a message."""

    def __init__(self) -> None:
        self._listeners: tuple[int, ...] = ()
        self._message = ""
        self._clients: dict[int, _Client] = {}

    def respond_on(self, listeners: Iterable[int], message: str) -> None:
        """Accept connections on these listening sockets, which stay the caller's."""
        self._listeners, self._message = tuple(listeners), message

    def stop_accepting(self) -> None:
        self._listeners = ()

    @property
    def descriptors(self) -> tuple[int, ...]:
        has_room = len(self._clients) < _MAX_CLIENTS
        return (*self._clients, *(self._listeners if has_room else ()))

    @property
    def deadline(self) -> float | None:
        return min((client.deadline for client in self._clients.values()), default=None)

    def serve(self, ready: Collection[int]) -> None:
        """Handle the descriptors that are ready, and the clients whose time is up."""
        for descriptor, client in tuple(self._clients.items()):
            is_late = monotonic() >= client.deadline
            if (descriptor in ready or is_late) and not self._advance(client, is_late=is_late):
                self._clients.pop(descriptor).connection.close()
        for listener in self._listeners:
            if listener in ready:
                self._accept(listener)

    def close(self) -> None:
        """Close the clients' connections, as a forked child must."""
        while self._clients:
            self._clients.popitem()[1].connection.close()

    def _accept(self, listener: int) -> None:
        # A starting agent may take the connection first, or the client may be gone.
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(listener)) as listening:
            listening.setblocking(False)
            connection, _ = listening.accept()
            connection.setblocking(False)
            deadline = monotonic() + _WAIT_SECONDS
            self._clients[connection.fileno()] = _Client(connection, deadline)

    def _advance(self, client: _Client, *, is_late: bool) -> bool:
        """Answer once, then discard input: closing on unread input would reset the connection.

        Returns whether the connection stays open.
        """
        try:
            data = b""
            with contextlib.suppress(BlockingIOError):
                data = client.connection.recv(1 << 16)
            if client.is_answered:
                return bool(data) and not is_late
            client.connection.send(self._response(has_body=not data.startswith(b"HEAD ")))
            client.connection.shutdown(socket.SHUT_WR)
        except OSError:
            return False
        client.is_answered, client.deadline = True, monotonic() + _WAIT_SECONDS
        return bool(data)

    def _response(self, *, has_body: bool) -> bytes:
        body = msgspec.json.encode({"message": self._message}) + b"\n"
        head = (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        return head.encode() + (body if has_body else b"")

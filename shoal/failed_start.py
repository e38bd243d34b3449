"""Answers API clients with the cause if the supervisor cannot start.

systemd keeps the listening sockets, so clients would otherwise wait forever. Any other module
may be the damaged one, so this imports only the standard library, and only a failed start
imports it.
"""

import contextlib
import json
import os
import select
import socket
import time
from collections.abc import Mapping

_SECONDS = 3.0
_FIRST_DESCRIPTOR = 3


def answer_waiting_clients(error: BaseException, environment: Mapping[str, str]) -> None:
    """Respond with status 503 on the sockets that systemd has passed in `environment`."""
    if environment.get("LISTEN_PID") != str(os.getpid()):
        return
    names = enumerate(environment.get("LISTEN_FDNAMES", "").split(":"), _FIRST_DESCRIPTOR)
    listeners = [descriptor for descriptor, name in names if name.startswith("listening-")]
    cause = str(error)
    if type(error).__module__ == "builtins":
        cause = f"{type(error).__name__}: {cause}"
    message = f"Shoal cannot start: {cause}. See `journalctl -u shoal` on that host"
    end = time.monotonic() + _SECONDS
    while time.monotonic() < end and (ready := select.select(listeners, [], [], 0.1)[0]):
        for listener in ready:
            with contextlib.suppress(OSError):  # the client is gone, or does not close
                _answer(listener, json.dumps({"message": message}) + "\n")


def _answer(descriptor: int, body: str) -> None:
    with socket.socket(fileno=os.dup(descriptor)) as listener, listener.accept()[0] as client:
        client.settimeout(1.0)
        request = b""
        with contextlib.suppress(TimeoutError):
            request = client.recv(1 << 16)
        head = (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        client.sendall((head if request.startswith(b"HEAD ") else head + body).encode())
        client.shutdown(socket.SHUT_WR)
        end = time.monotonic() + _SECONDS
        while request and time.monotonic() < end:  # unread input would reset the connection
            request = client.recv(1 << 16)

"""A routed task is ready when its routed ports accept connections. Pure.

While it waits, its agent puts one of the messages below into the task's error. Managers match
their text, since the stored status has no field for the cause.
"""

from collections.abc import Collection, Sequence
from enum import Enum

IMAGE_PORT = 0
"""Placeholder for a route without a port; the image determines it."""
_HTTP_PORT = 80
_PREFIX = "waiting for port "


class ClosedPort(Enum):
    """Why a routed port accepts no connections. The values are part of the messages."""

    NOT_LISTENING = "the program does not listen yet"
    OTHER_PORT = "the program listens on other ports"
    OTHER_ADDRESS = "the ingress cannot reach the program"


def default_port(ports: Collection[int]) -> int:
    """Choose a route's port from the published or exposed ones; 0 if none."""
    return _HTTP_PORT if _HTTP_PORT in ports else min(ports, default=0)


def closed_port_message(port: int, cause: ClosedPort, listeners: Sequence[str]) -> str:
    """Return the task error for a closed port, with advice."""
    found = ", ".join(listeners)
    detail = {
        ClosedPort.NOT_LISTENING: "",
        ClosedPort.OTHER_PORT: f" ({found}); if it has finished starting, correct the route's"
        " port, as in app.example.com:PORT",
        ClosedPort.OTHER_ADDRESS: f", which listens on {found}; make it listen on"
        f" 0.0.0.0:{port}",
    }
    return f"{_PREFIX}{port}: {cause.value}{detail[cause]}"


def closed_port_of(error: str) -> ClosedPort | None:
    """Return the cause in a task's error; None if the task does not wait for a port."""
    if not error.startswith(_PREFIX):
        return None
    return next((cause for cause in ClosedPort if cause.value in error), None)

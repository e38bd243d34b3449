"""A routed task is ready when its routed ports accept connections. Pure."""

from collections.abc import Collection, Sequence

from shoal.model.stored_causes import Why

IMAGE_PORT = 0
"""Placeholder for a route without a port; the image determines it."""
_HTTP_PORT = 80


def default_port(ports: Collection[int]) -> int:
    """Choose a route's port from the published or exposed ones; 0 if none."""
    return _HTTP_PORT if _HTTP_PORT in ports else min(ports, default=0)


def closed_port_message(port: int, cause: Why, listeners: Sequence[str]) -> str:
    """Return the task error for a closed port, with advice."""
    found = ", ".join(listeners)
    details = {
        Why.OTHER_PORT: f"({found}); if it has finished starting, correct the route's port, as"
        " in app.example.com:PORT",
        Why.OTHER_ADDRESS: f"which listens on {found}; make it listen on 0.0.0.0:{port}",
    }
    return cause(str(port), details.get(cause, "")).text

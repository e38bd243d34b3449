"""Pauses between checks of a condition that has no event to wait for."""

from collections.abc import Iterator

_FIRST_SECONDS, _LAST_SECONDS, _GROWTH = 0.005, 0.25, 1.3


def poll_pauses() -> Iterator[float]:
    """Yield growing pauses, so that a short wait ends soon and a long one costs little."""
    pause = _FIRST_SECONDS
    while True:
        yield pause
        pause = min(pause * _GROWTH, _LAST_SECONDS)

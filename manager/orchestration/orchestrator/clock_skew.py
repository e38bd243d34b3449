"""Detects timestamps written by a clock that was ahead of this leader's. Pure."""

from datetime import datetime, timedelta

TOLERATED = timedelta(seconds=2)
"""A smaller clock skew only lengthens a wait by that much."""


def is_in_future(recorded: datetime, now: datetime) -> bool:
    """Whether a past event's timestamp is too far ahead to base a timeout on."""
    return recorded > now + TOLERATED

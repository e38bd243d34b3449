"""Tells stored times that come from a clock that was ahead of this leader's. Pure."""

from datetime import datetime, timedelta

TOLERATED = timedelta(seconds=2)
"""A smaller difference between clocks only lengthens a wait by as much."""


def is_in_future(recorded: datetime, now: datetime) -> bool:
    """Whether something that has happened is dated so late that no wait may count from it."""
    return recorded > now + TOLERATED

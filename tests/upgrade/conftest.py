"""Fixtures for the released versions."""

from tests.upgrade.versions import (
    eighth,
    fifth,
    first,
    fourth,
    release,
    second,
    seventh,
    sixth,
    third,
)

__all__ = [
    "eighth",
    "fifth",
    "first",
    "fourth",
    "release",
    "second",
    "seventh",
    "sixth",
    "third",
]

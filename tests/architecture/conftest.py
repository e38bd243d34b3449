"""The released versions, which the checkout is compared with."""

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

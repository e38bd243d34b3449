"""Exponential backoff between retries. Pure: the caller does the waiting."""

from collections.abc import Iterator
from typing import Protocol

from msgspec import Struct


class RandomSource(Protocol):
    """A source of random numbers, such as `random.Random`."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...


class Backoff(Struct, frozen=True, kw_only=True):
    """Delays that start at `first` seconds and grow by `factor` up to `cap`.

    `jitter` is the random part of each delay: 0.2 makes it up to a fifth shorter, never longer
    than the cap.
    """

    first: float = 0.1
    factor: float = 2.0
    cap: float = 30.0
    jitter: float = 0.2

    def delays(self, rng: RandomSource) -> Iterator[float]:
        """Yield delays forever; call again to reset the backoff."""
        for delay in self.without_jitter():
            yield delay * (1 - self.jitter * rng.random())

    def without_jitter(self) -> Iterator[float]:
        """Yield the maximum delays, without jitter."""
        delay = min(self.first, self.cap)
        while True:
            yield delay
            delay = min(delay * self.factor, self.cap)

"""Control loop metrics for `GET /metrics`, across all epochs of this process."""

from bisect import bisect_left
from collections import Counter

PASS_BOUNDS = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)


class LoopStatistics:
    """Counters and a histogram of pass durations.

    Attributes:
        passes: counts per bucket of `PASS_BOUNDS`; the last bucket holds all slower passes.
        decisions: the number of groups per decider.
    """

    def __init__(self) -> None:
        self.passes = [0] * (len(PASS_BOUNDS) + 1)
        self.pass_seconds = 0.0
        self.decisions = Counter[str]()
        self.conflicts = 0
        self.errors = 0

    def add_pass(self, seconds: float) -> None:
        self.passes[bisect_left(PASS_BOUNDS, seconds)] += 1
        self.pass_seconds += seconds

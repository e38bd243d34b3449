"""Tells a bad version from a bad visitor, for harm that no second attempt can compare.

One sticky visitor can cause all failed writes or slow requests. So the first convincing
finding only pauses the canary: all visitors get the old version. If the harm moves with them,
it was not the version. After the pause they are assigned anew. Only harm that had stopped and
then comes back is a verdict.
"""

from dataclasses import dataclass, replace
from typing import Self

from manager.orchestration.canary_analysis.failure_metrics import Finding, Harm
from shoal.model.traffic import Sides

_EXPECTED_EVENTS = 6
"""A pause is long enough for this many harmed requests, if they go on."""
_NOISE = 10
"""And for this many more, times the ratio of the old version's own harm to the new one's."""
_SHORTEST_PAUSE = 2.0
_LONGEST_PAUSE = 15.0
_LONGEST_WAIT = 10.0
"""How long a pause waits for the last requests of the new version, and for late counters."""


@dataclass(frozen=True, slots=True)
class Mark:
    """The counters at a moment, where a period begins."""

    at: float
    sides: Sides


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """A canary without a share, because of `finding`, which took `took` seconds to gather.

    Attributes:
        calm: the last reading in which the new version's counters grew.
    """

    finding: Finding
    took: float
    began: Mark
    calm: Mark

    def after(self, now: Mark) -> Self:
        is_growing = now.sides.new.total.requests > self.calm.sides.new.total.requests
        is_waiting = now.at - self.began.at < _LONGEST_WAIT
        return replace(self, calm=now) if is_growing and is_waiting else self

    def is_over(self, now: Mark) -> bool:
        new, old = self.finding.new_harmed, self.finding.old_harmed
        seconds = (_EXPECTED_EVENTS + _NOISE * old / new) * self.took / new
        if self.finding.harm is Harm.SLOWNESS:
            # Slow requests are counted late.
            seconds += _SHORTEST_PAUSE + self.finding.slow_seconds
        return now.at - self.calm.at >= min(_LONGEST_PAUSE, max(_SHORTEST_PAUSE, seconds))

    def has_harm_moved(self, now: Mark) -> bool:
        """Whether the old version has taken on at least half of the new one's harm."""
        finding = self.finding
        harmed, requests = finding.counts_in(now.sides.old - self.calm.sides.old)
        usual = requests * finding.old_harmed / max(1, finding.old_requests)
        return harmed >= usual + finding.new_harmed / 2 * (now.at - self.calm.at) / self.took

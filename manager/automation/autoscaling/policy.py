"""Chooses a service's number of replicas from samples of its load. Pure.

The load is expressed in replicas: the total divided by the target of one replica. It does not
depend on how many run, so samples stay valid across a change, and one change never causes the
next.
"""

from collections import deque
from math import ceil
from statistics import fmean
from typing import NamedTuple

from shoal.model.autoscaling.settings import ScaleSettings

MEAN_SECONDS = 10.0
UP_PAUSE_SECONDS = 5.0
DOWN_SECONDS = 300.0
"""Scaling down goes to the highest mean of this time, so that bursts keep their replicas."""
TOLERANCE = 0.1
"""How far the load may exceed the target before replicas are added. One is removed only if the
rest would stay within the target, so a load between the two changes nothing."""
_LONGEST_GAP = 3.0


class Sample(NamedTuple):
    """A service's total load at a time on the monotonic clock.

    Attributes:
        cpu: in percent of one replica's allowance.
        is_complete: false if the real load may be higher, or a release is under way.
    """

    at: float
    requests: float = 0.0
    cpu: float = 0.0
    is_complete: bool = True


class Scaling(NamedTuple):
    """A new number of replicas, and the reason for it."""

    replicas: int
    reason: str


class _Peak(NamedTuple):
    observed: float
    load: float
    mean: Sample


class Policy:
    """The recent load of one service, under one set of targets."""

    def __init__(self, settings: ScaleSettings) -> None:
        self.settings = settings
        self._samples: deque[Sample] = deque()
        self._first_at: float | None = None
        self._observed = 0.0  # seconds with complete samples
        self._peaks: deque[_Peak] = deque()  # in descending order of load
        self._changed_at = float("-inf")
        self._surplus_since: float | None = None

    def add(self, sample: Sample) -> None:
        """Take the next sample; about one a second."""
        if self._first_at is None:
            self._first_at = sample.at
        elif sample.is_complete:
            self._observed += min(sample.at - self._samples[-1].at, _LONGEST_GAP)
        self._samples.append(sample)
        while self._samples[0].at <= sample.at - MEAN_SECONDS:
            self._samples.popleft()
        mean = self._mean()
        peak = _Peak(self._observed, max(self._loads(mean)), mean)
        while self._peaks and self._peaks[-1].load <= peak.load:
            self._peaks.pop()
        if not self._peaks or self._peaks[-1].observed < peak.observed:
            self._peaks.append(peak)
        while self._peaks[0].observed < self._observed - DOWN_SECONDS:
            self._peaks.popleft()

    def decide(self, replicas: int, room: int) -> Scaling | None:
        """Return the change that the samples call for; `room` limits the growth."""
        if self._first_at is None or self._samples[-1].at - self._first_at < MEAN_SECONDS:
            return None
        return self._up(replicas, room) or self._down(replicas)

    def note_change(self) -> None:
        """Record that the last decision was carried out."""
        self._changed_at, self._surplus_since = self._samples[-1].at, None

    def _up(self, replicas: int, room: int) -> Scaling | None:
        mean = self._mean()
        load = max(self._loads(mean))
        wanted = self.settings.awake(min(_whole(load), 2 * replicas, room))
        is_paused = mean.at - self._changed_at < UP_PAUSE_SECONDS
        if is_paused or wanted <= replicas or load <= replicas * (1 + TOLERANCE):
            return None
        return Scaling(wanted, self._describe(mean, replicas))

    def _down(self, replicas: int) -> Scaling | None:
        peak = self._peaks[0]
        wanted = self.settings.awake(_whole(peak.load))
        is_known = self._samples[-1].is_complete and self._observed >= DOWN_SECONDS
        if not is_known or wanted >= replicas:
            self._surplus_since = None
            return None
        if self._surplus_since is None:
            self._surplus_since = self._observed
        # The mean turns a sudden drop into a slope. Wait for its end, to take a single step.
        if self._observed - self._surplus_since < MEAN_SECONDS:
            return None
        text = self._describe(peak.mean, replicas)
        return Scaling(wanted, f"for {DOWN_SECONDS / 60:g} minutes at most {text}")

    def _mean(self) -> Sample:
        return Sample(
            at=self._samples[-1].at,
            requests=fmean(sample.requests for sample in self._samples),
            cpu=fmean(sample.cpu for sample in self._samples),
        )

    def _loads(self, sample: Sample) -> tuple[float, float]:
        """Return the replicas that the requests need, and those that the CPU use needs."""
        requests, cpu = self.settings.requests, self.settings.cpu
        return sample.requests / requests if requests else 0.0, sample.cpu / cpu if cpu else 0.0

    def _describe(self, mean: Sample, replicas: int) -> str:
        by_requests, by_cpu = self._loads(mean)
        if self.settings.requests and by_requests >= by_cpu:
            rate = round(mean.requests / replicas, 1 if self.settings.requests >= 1 else 3)
            return f"{rate:g} requests/s per replica (target {self.settings.requests:g})"
        return f"{mean.cpu / replicas:.0f}% CPU per replica (target {self.settings.cpu:g}%)"


def _whole(load: float) -> int:
    """Round up, but not because of a rounding error."""
    return ceil(round(load, 6))

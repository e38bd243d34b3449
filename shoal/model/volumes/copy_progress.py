"""The progress of work that copies data, and the meter that measures it. Pure."""

from collections import deque

from shoal.model.formats.json_names import FullJSON

CONTENT_SIZE = "X-Shoal-Content-Size"
"""The header with the bytes in the files that an archive holds, or would hold."""
_RATE_SECONDS = 10.0


class CopyProgress(FullJSON, frozen=True, kw_only=True):
    """The bytes that are `done`, their `total` if it is known, and the bytes per second."""

    done: int = 0
    total: int | None = None
    rate: float = 0.0

    @property
    def fraction(self) -> float | None:
        """The part that is done; None if the total is unknown, or the data has outgrown it."""
        return self.done / self.total if self.total and self.done <= self.total else None

    @property
    def seconds_left(self) -> float | None:
        if self.total is None or self.fraction is None or self.rate < 1:
            return None
        return (self.total - self.done) / self.rate


class CopyMeter:
    """Counts the bytes of one copy. One thread may `add`, while another reads the progress."""

    def __init__(self, total: int | None = None) -> None:
        self.total = total
        self._done = 0
        self._samples = deque[tuple[float, int]]()

    def add(self, size: int) -> None:
        self._done += size

    def progress(self, now: float) -> CopyProgress:
        """Return the progress at a monotonic time. The first call has no rate yet."""
        done, samples = self._done, self._samples
        samples.append((now, done))
        while len(samples) > 1 and samples[1][0] <= now - _RATE_SECONDS:
            samples.popleft()
        since, done_before = samples[0]
        rate = (done - done_before) / (now - since) if now > since else 0.0
        return CopyProgress(done=done, total=self.total, rate=rate)

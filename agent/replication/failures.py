"""Remembers which steps of a copy have failed, and when they may be tried again."""

from collections.abc import Collection, Iterator

import msgspec

from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic

RETRY = Backoff(first=0.25, cap=15.0)
SHOWN_AFTER = 4
"""A temporary failure is reported after this many in a row. The first are normal: two nodes do
not learn of a new record at the same moment."""


class _Failure(msgspec.Struct, kw_only=True):
    delays: Iterator[float]
    since: float
    count: int = 0
    text: str = ""


class Failures:
    """The steps of one copy whose last run has failed, and those that are paused."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}
        self._paused_until: dict[str, float] = {}

    def add(self, step: str, reason: str, *, is_temporary: bool = False) -> None:
        """Note a failure, and pause the step for longer than the last time."""
        new = _Failure(delays=RETRY.without_jitter(), since=monotonic())
        failure = self._failures.setdefault(step, new)
        failure.count += 1
        if not is_temporary or failure.count >= SHOWN_AFTER:
            failure.text = f"cannot {step}: {reason}"
        self.pause(step, next(failure.delays))

    def clear(self, step: str) -> None:
        self._failures.pop(step, None)

    def keep_only(self, steps: Collection[str]) -> None:
        """Forget the failures of steps that are no longer needed."""
        self._failures = {step: f for step, f in self._failures.items() if step in steps}

    def reset(self) -> None:
        """Forget all failures, after a change that may have removed their cause."""
        self._failures.clear()
        self._paused_until.clear()

    def pause(self, step: str, seconds: float) -> None:
        self._paused_until[step] = monotonic() + seconds

    def wait(self, step: str) -> float:
        """Return the seconds until a step may run."""
        return max(0.0, self._paused_until.get(step, 0.0) - monotonic())

    def seconds_failing(self, step: str) -> float:
        failure = self._failures.get(step)
        return monotonic() - failure.since if failure else 0.0

    @property
    def text(self) -> str:
        """The oldest failure, for the node's report; empty if there is none to show."""
        return next((failure.text for failure in self._failures.values() if failure.text), "")

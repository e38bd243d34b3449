"""Decides when the control loop sleeps after a pass, to batch changes. Pure."""

from collections import deque

BUSY_PASSES, BUSY_SECONDS, BATCH_DELAY_SECONDS = 8, 0.25, 0.02
"""After this many passes within this time, the loop sleeps after each. A stream of changes is
then batched into fewer passes and commits, which is much cheaper. The steps of one key, as in a
rolling update, do not count: each waits for the previous one, so they cannot be batched.
"""


class BatchDelay:
    """Remembers the recent passes of one control loop."""

    def __init__(self) -> None:
        self._starts: deque[float] = deque(maxlen=BUSY_PASSES)
        self._last_keys = frozenset[str]()
        self._follows_step = False

    def is_due_after(self, started: float, keys: frozenset[str]) -> bool:
        """Record a pass that wrote changes for `keys`; return whether the loop is busy."""
        if self._is_next_step(keys):
            return False
        self._starts.append(started)
        return len(self._starts) == BUSY_PASSES and started - self._starts[0] < BUSY_SECONDS

    def _is_next_step(self, keys: frozenset[str]) -> bool:
        """A step includes the one pass without changes that its own write wakes."""
        is_step = bool(keys & self._last_keys) if keys else self._follows_step
        self._follows_step = is_step and bool(keys)
        self._last_keys = keys or self._last_keys
        return is_step

"""Limit the rate of requests per caller with token buckets. Pure: the time is an argument.

The manager's join listener uses it per IP address. Memory is bounded: beyond `max_callers`, the
least recently seen caller is evicted and starts again with a full bucket.
"""

from collections import OrderedDict

from msgspec import Struct


class Rate(Struct, frozen=True, kw_only=True):
    """Allow `burst` requests at once, then `per_second`."""

    burst: float = 20.0
    per_second: float = 2.0
    max_callers: int = 4096


class RateLimit:
    """The token buckets of all callers."""

    def __init__(self, rate: Rate) -> None:
        self._rate = rate
        self._tokens: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, caller: str, now: float) -> float:
        """Take a token and return 0, or return the seconds until one is available."""
        rate = self._rate
        tokens, seen = self._tokens.pop(caller, (rate.burst, now))
        tokens = min(rate.burst, tokens + max(0.0, now - seen) * rate.per_second)
        wait = 0.0 if tokens >= 1 else (1 - tokens) / rate.per_second
        self._tokens[caller] = (tokens - 1 if tokens >= 1 else tokens, now)
        if len(self._tokens) > rate.max_callers:
            self._tokens.popitem(last=False)
        return wait

    def give_back(self, caller: str) -> None:
        """Undo a `take`, for limits that count only failures."""
        if caller in self._tokens:
            tokens, seen = self._tokens[caller]
            self._tokens[caller] = (tokens + 1, seen)

"""Decides when to send a peer a hello, and whether its path is silent. Pure.

A hello is an ICMP echo request, which the peer's kernel answers even if its agent is down. The
peer's agent sees it too and then skips its own, so a pair needs one exchange per interval.
"""

from msgspec import Struct

NEVER = float("-inf")
TICK_SECONDS = 0.25
FAST_SECONDS = 0.5
_SILENCE_SECONDS = 1.0  # after the first unanswered hello: 1.5 s after the last answer
_MAX_SILENCE_SECONDS = 5.0
_DOUBTFUL_MISSES, _MISSES = 3, 4
_ROUND_TRIP_SECONDS = 10.0  # between own hellos at most, which measure the round trip
_PEAK_HALF_LIFE_SECONDS = 30.0
_EARLY = TICK_SECONDS / 2  # ticks are not exact


class Hello(Struct, frozen=True, kw_only=True):
    """What a hello carries, and its reply carries back.

    Attributes:
        peer: the mesh address of the other end.
        sent: on the sender's monotonic clock.
        hears: the sender has received something from the receiver since its previous hello.
        is_relayed: the sender believes that the path is relayed.
    """

    peer: str
    sent: float
    hears: bool = False
    is_relayed: bool = False


class Greeting:
    """The hellos of one pair, as one end sees them.

    Attributes:
        proven: when the path last worked in both directions.
        misses: the hellos that were sent since then.
        round_trip: a moving average; None while the peer sends no replies.
    """

    def __init__(self, *, leads: bool) -> None:
        self.proven = self._sent = self._first_miss = NEVER
        self._hears = False
        self.misses = self._without_reply = 0
        self.round_trip: float | None = None
        self._wait = 0.0 if leads else TICK_SECONDS
        self._peak = self._peak_at = 0.0
        self._measured_from = self._written = NEVER
        self._is_asked = False

    def due(self, interval: float) -> float:
        """Return the time of the next hello on a path that is believed to work."""
        if self.misses or self._is_asked:
            return self._sent + TICK_SECONDS - _EARLY
        idle = self.proven + interval + (self._wait if self._sent < self.proven else 0)
        return min(idle, self._sent + max(interval, _ROUND_TRIP_SECONDS)) - _EARLY

    def is_overdue(self, seconds: float, now: float) -> bool:
        """Whether the last hello is `seconds` old."""
        return now >= self._sent + seconds - _EARLY

    def send(self, peer: str, now: float, *, is_relayed: bool) -> Hello:
        hello = Hello(peer=peer, sent=now, hears=self._hears, is_relayed=is_relayed)
        if not self.misses:
            self._first_miss = now
        self._sent, self._hears, self._is_asked = now, False, False
        self.misses += 1
        self._without_reply += 1
        if self._without_reply > _MISSES:
            self.round_trip = None
        return hello

    def on_request(self, hello: Hello, at: float) -> None:
        self._hears = True
        if not hello.hears:  # perhaps this host does not answer pings
            self.greet_soon()
        if hello.hears and at >= self._written:
            self.proven, self.misses = max(self.proven, at), 0

    def on_reply(self, hello: Hello, at: float) -> None:
        self._hears, self._without_reply = True, 0
        if hello.sent >= self._written:
            self.proven, self.misses = max(self.proven, hello.sent), 0
        if hello.sent >= self._measured_from:
            sample = max(0.0, at - hello.sent)
            average = sample if self.round_trip is None else self.round_trip
            self.round_trip = average + (sample - average) / 4
            self._peak, self._peak_at = max(sample, self.slowest(at)), at

    def greet_soon(self) -> None:
        """Send the next hello even if the peer's hellos prove the path."""
        self._is_asked = True

    def on_write(self, now: float) -> None:
        """The endpoint was just changed: only new hellos count, and the peer should greet."""
        self._written, self._hears = now, False

    def measure_from(self, now: float) -> None:
        """Forget the round trip: the path has changed, or hellos waited for a handshake."""
        self.round_trip, self._measured_from = None, now
        self.greet_soon()

    def slowest(self, now: float) -> float:
        """Return the longest round trip of the last minute or so."""
        age = max(0.0, now - self._peak_at)
        return float(self._peak * 0.5 ** (age / _PEAK_HALF_LIFE_SECONDS))

    @property
    def is_write_proven(self) -> bool:
        return self.proven >= self._written

    @property
    def is_doubtful(self) -> bool:
        return self.misses >= _DOUBTFUL_MISSES

    def is_silent(self, now: float, *, is_busy: bool) -> bool:
        """Whether the path is dead.

        Counting hellos keeps a host that was itself stalled from blaming the path, and the
        limit grows with the round trip of a distant or overloaded peer. A busy path
        may lose hellos only because its queues are full.
        """
        if self.misses < _MISSES:
            return False
        limit = min(max(_SILENCE_SECONDS, 4 * self.slowest(now)), _MAX_SILENCE_SECONDS)
        return now - self._first_miss >= (_MAX_SILENCE_SECONDS if is_busy else limit) - _EARLY

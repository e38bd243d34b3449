"""Decides which endpoint one peer gets, and when. Pure.

WireGuard also changes the endpoint by itself, to the source of the peer's last packet. So every
decision is made on a fresh reading of the device, and one end is enough to leave a dead path.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from agent.mesh.paths.candidates import Rank, is_behind_nat
from agent.mesh.paths.greeting import FAST_SECONDS, NEVER, TICK_SECONDS, Greeting
from shoal.model.mesh import MeshPeer

_STEP_SECONDS = 1.0
_EAGER_SECONDS = 30.0  # of searching; then the peer is probably off
_REST_SECONDS = 9.0
_REST_HELLO_SECONDS = 1.0
_LIKELY_PERIODS = (1.0, 2.0, 4.0)  # last working endpoint, best relay, best direct one
_OTHER_PERIOD = 10.0
_FIRST_TRIAL_SECONDS, _LAST_TRIAL_SECONDS = 1.0, 120.0
_STABLE_SECONDS = 60.0
_BUSY_BYTES = 1000  # between two readings; more than hellos alone
_TRIAL_MARGIN_SECONDS, _MAX_TRIAL_SECONDS = 0.05, 0.6


class Write(Struct, frozen=True, kw_only=True):
    """A new endpoint for a peer.

    Attributes:
        resets: also drop the session, so that WireGuard sends a handshake at once.
    """

    public_key: str
    endpoint: str
    resets: bool = False


class PeerPath:
    """The path to one peer: either it works, or this host searches for one.

    Attributes:
        works: the peer responds.
        endpoint: the one that works or that worked last; "" if none ever did.
        direct: the direct candidates, best first.
        failed: the endpoints that did not respond.
        interval: between hellos while the path works.
        is_stale: the device may have another endpoint than `endpoint`.
    """

    def __init__(
        self, peer: MeshPeer, own_address: str, remembered: str, rank: Callable[[str], Rank]
    ) -> None:
        self.peer = peer
        self._leads = own_address < peer.address
        self.greeting = Greeting(leads=self._leads)
        self._rank = rank
        self.works = False
        self.endpoint = remembered
        self.is_relayed = bool(remembered) and rank(remembered) is Rank.RELAYED
        self.direct: tuple[str, ...] = ()
        self.failed: set[str] = set()
        self.interval = FAST_SECONDS
        self.is_stale = True
        self._on_device, self._handshake = "", 0.0
        self._was_doubtful = False
        # the search
        self._since: float | None = None
        self._next_step = NEVER
        self._steps = 0
        self._tried: dict[str, float] = {}
        self._received = self._received_before = 0  # bytes, now and at the last step
        self._has_waited = False
        # trials of better endpoints
        self._trial = ""
        self._trial_end = self._next_trial = self._worsened = NEVER
        self._trial_delay = _FIRST_TRIAL_SECONDS
        self._untried: list[str] = []
        self._last_direct = "" if self.is_relayed else remembered

    def set_direct(self, endpoints: tuple[str, ...], now: float) -> None:
        if not set(endpoints) <= set(self.direct):
            self._next_trial = min(self._next_trial, now + _FIRST_TRIAL_SECONDS)
            self.end_rest(now)
        self.direct = endpoints
        self.failed &= set(endpoints)
        self._untried = [endpoint for endpoint in self._untried if endpoint in endpoints]

    def end_rest(self, now: float) -> None:
        """Go on with a search that rests, because there is a new candidate."""
        self._next_step = min(self._next_step, now + _STEP_SECONDS)

    def needs_reading(self, now: float, wall: float) -> bool:
        """Whether `decide` has something to do."""
        if self.is_stale:
            return True
        if not self.works:
            return not self.greeting.misses or self._is_step_due(now, wall)
        if self._trial:
            return now >= self._trial_end
        return self.greeting.is_doubtful or self._is_trial_due(now, wall)

    def on_reading(self, endpoint: str, handshake: float, received: int, now: float) -> None:
        """Take note of what the device knows about the peer."""
        self._on_device, self._handshake, self.is_stale = endpoint, handshake, False
        is_busy = self._was_doubtful and received - self._received > _BUSY_BYTES
        self._received, self._was_doubtful = received, self.greeting.is_doubtful
        if self._since is None:
            self._since = now
            if handshake:  # the device is older than this agent, and probably works
                self._next_step = now + _STEP_SECONDS + FAST_SECONDS
                self._received_before = received
        if not self.works:
            if endpoint and not self.greeting.misses and self.greeting.proven > NEVER:
                self._found(now)
        elif self.greeting.is_silent(now, is_busy=is_busy) or not endpoint:
            self._lost(now)
        elif not self._trial and endpoint != self.endpoint:
            self._adopt(now)

    def decide(
        self, now: float, wall: float, relays: Callable[[], tuple[list[str], list[str]]]
    ) -> Write | None:
        """Return the next endpoint, if one is due. Call `on_reading` first."""
        if not self.works:
            return self._search(now, *relays()) if self._is_step_due(now, wall) else None
        if self._trial:
            return self._end_trial(now) if now >= self._trial_end else None
        return self._start_trial(now) if self._is_trial_due(now, wall) else None

    def on_written(self, now: float) -> None:
        """The device has the endpoint that `decide` returned; a hello follows at once."""
        self.greeting.on_write(now)
        if self._trial:
            round_trip = self.greeting.round_trip  # None if the peer does not answer pings
            seconds = _TRIAL_MARGIN_SECONDS + 1.5 * (round_trip or _MAX_TRIAL_SECONDS)
            self._trial_end = now + min(seconds, _MAX_TRIAL_SECONDS)

    def is_hello_due(self, now: float) -> bool:
        if self.works:
            return now >= self.greeting.due(self.interval)
        seconds = TICK_SECONDS if self._is_eager(now) else _REST_HELLO_SECONDS
        return self.greeting.is_overdue(seconds, now)

    @property
    def trial_end(self) -> float | None:
        return self._trial_end if self._trial else None

    @property
    def ignores_relay(self) -> bool:
        """Whether to drop the peer's relayed packets, without which a busy path cannot move.

        A trial that fails then loses more packets, so its endpoint must be a likely one.
        """
        is_likely = self._trial == self._last_direct or not is_behind_nat(self.peer)
        return bool(self._trial) and self.is_relayed and is_likely

    def _found(self, now: float) -> None:
        self.works = True
        self._adopt(now)

    def _adopt(self, now: float) -> None:
        """Take the device's endpoint as the working one."""
        rank = self._rank(self._on_device)
        if not self.endpoint or rank > self._rank(self.endpoint) or self._steps:
            # A better path that keeps failing is tried more and more rarely.
            if now - self._worsened >= _STABLE_SECONDS:
                self._trial_delay = _FIRST_TRIAL_SECONDS
            self._worsened, self._next_trial = now, now + self._trial_delay
        self.endpoint, self.is_relayed = self._on_device, rank is Rank.RELAYED
        if not self.is_relayed:
            self._last_direct = self.endpoint
        self._steps, self._untried = 0, []
        self.failed.discard(self.endpoint)
        self.greeting.measure_from(now)

    # -- searching

    def _lost(self, now: float) -> None:
        self.works, self._trial = False, ""
        self._since, self._next_step, self._steps = now, NEVER, 0
        self._tried = {self._on_device: now}
        self._received_before, self._has_waited = self._received, False

    def _is_eager(self, now: float) -> bool:
        return self._since is None or now - self._since < _EAGER_SECONDS

    def _is_step_due(self, now: float, wall: float) -> bool:
        if now < self._next_step:
            return False
        if not self._steps:
            return True
        # Handshakes that cross each other both fail, so the ends take turns by the clock. One
        # of them skips every fourth turn, which is enough if their clocks differ.
        turn = int(wall / FAST_SECONDS)
        return turn % 2 == 0 if self._leads else turn % 8 in (1, 3, 5)

    def _resets(self) -> bool:
        """Whether to drop the session; a peer that was restarted has lost it anyway."""
        return not self._handshake or self._steps > 0

    def _search(self, now: float, known: Sequence[str], others: Sequence[str]) -> Write | None:
        step = max(_STEP_SECONDS, 2 * self.greeting.slowest(now)) - TICK_SECONDS / 2
        self._next_step = now + step
        has_news = self._received != self._received_before
        if has_news and not self._has_waited:  # a packet has arrived; the answer may follow
            self._has_waited = True
            return None
        if self._on_device in self.direct:
            self.failed.add(self._on_device)
        endpoint, is_home = self._choose(now, known, others)
        if not endpoint:
            self._next_step = now + (step if self._is_eager(now) else _REST_SECONDS)
            return None
        if is_home and not self._is_eager(now):  # WireGuard retries there by itself
            self._next_step = now + _REST_SECONDS
        resets = self._resets()
        self._tried[endpoint] = now
        self._steps += 1
        self._received_before, self._has_waited = 0 if resets else self._received, False
        return Write(public_key=self.peer.public_key, endpoint=endpoint, resets=resets)

    def _choose(
        self, now: float, known: Sequence[str], others: Sequence[str]
    ) -> tuple[str, bool]:
        """Return the endpoint that has waited longest, and whether it is the likeliest one."""
        relays = (*known, *others)
        remembered = self.endpoint if not self.is_relayed or self.endpoint in relays else ""
        if self._handshake:  # a relay is the quickest way to go on with this session
            order = (*known[:1], remembered, *self.direct[:2], *relays, *self.direct[2:])
        else:
            order = (remembered, *self.direct[:2], *relays[:1], *self.direct[2:], *relays)
        candidates = [endpoint for endpoint in dict.fromkeys(order) if endpoint]
        if not candidates:
            return "", False
        home = remembered or candidates[0]
        if not self._is_eager(now) and self._on_device != home:
            return home, True
        self._tried = {e: at for e, at in self._tried.items() if e in candidates}
        likely = (remembered, *relays[:1], *self.direct[:1])

        def due(endpoint: str) -> float:
            if endpoint not in self._tried:
                return (self._since or 0) + candidates.index(endpoint) * _STEP_SECONDS
            if endpoint not in likely:
                return self._tried[endpoint] + _OTHER_PERIOD
            return self._tried[endpoint] + _LIKELY_PERIODS[likely.index(endpoint)]

        away = [endpoint for endpoint in candidates if endpoint != home]
        chosen = min(candidates if self._is_eager(now) else away or candidates, key=due)
        return chosen, chosen == home

    # -- trials of better endpoints

    def _is_trial_due(self, now: float, wall: float) -> bool:
        # One end has the even seconds and the other the odd ones, or each would undo the other.
        if now < self._next_trial or (int(wall) % 2 == 0) != self._leads:
            return False
        if not self._untried:
            rank = self._rank(self.endpoint)
            self._untried = [e for e in self.direct if self._rank(e) < rank]
        if not self._untried:
            self._next_trial = now + _LAST_TRIAL_SECONDS
        return bool(self._untried) and not self.greeting.misses

    def _start_trial(self, now: float) -> Write:
        """Send to a better endpoint for one round trip. If it fails, those packets are lost."""
        self._trial = self._untried.pop(0)
        self._next_trial = now + FAST_SECONDS
        if not self._untried:
            self._trial_delay = min(2 * self._trial_delay, _LAST_TRIAL_SECONDS)
            self._next_trial = now + self._trial_delay
        return Write(public_key=self.peer.public_key, endpoint=self._trial)

    def _end_trial(self, now: float) -> Write | None:
        trial, self._trial = self._trial, ""
        self.is_stale = True  # packets that are under way may still change the endpoint
        if self._on_device == trial and not self.greeting.is_write_proven:
            self.failed.add(trial)
            return Write(public_key=self.peer.public_key, endpoint=self.endpoint)
        if self._on_device != self.endpoint:
            self._adopt(now)
        return None

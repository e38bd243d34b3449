"""What this node hears from the other candidates, and the priority that it must exceed. Pure.

keepalived outlives its agent, and keeps its last priority. So the holder on a node that is down
cannot give way: a node with current routes has to outbid it, and to stay above it afterwards.
"""

from collections.abc import Mapping
from typing import NamedTuple

from agent.floating_ip.election import SILENT_SECONDS
from shoal.model.ingress.floating_ip import FloatingPlan, Role

FIRST_TURN_SECONDS, TURN_SECONDS = 2.0, 4.0
"""Standby nodes bid in turn. A turn outlasts a takeover and the old holder's last advert."""
RETURN_SECONDS = 30.0
"""How long the agent of a node that is back may need to lower its priority."""


class _Adverts(NamedTuple):
    """A peer's last series of adverts."""

    since: float
    until: float
    priority: int


class Peers:
    """The other candidates, by VRRP address.

    Attributes:
        stale: the last priority of each peer that is down, or was a moment ago.
    """

    def __init__(self, stale: Mapping[str, int]) -> None:
        self.stale = stale
        self._adverts: dict[str, _Adverts] = {}
        self._down_at: dict[str, float] = {}
        self._stale_holder_since: float | None = None

    def note_advert(self, source: str, priority: int, now: float) -> None:
        self._adverts[source] = _Adverts(self.holders(now).get(source, now), now, priority)

    def holders(self, now: float) -> dict[str, float]:
        """Return the peers that send adverts, and since when."""
        return {
            source: adverts.since
            for source, adverts in self._adverts.items()
            if now - adverts.until < SILENT_SECONDS
        }

    def follow(self, plan: FloatingPlan, now: float, *, is_current: bool) -> None:
        """Note which peers are down. Only the plan of a node that `is_current` says so."""
        if not is_current:
            self._stale_holder_since = None
            return
        self._down_at |= dict.fromkeys(plan.down, now)
        self.stale = {
            source: priority
            for source, priority in self.stale.items()
            if now - self._down_at.setdefault(source, now) < RETURN_SECONDS
        } | {peer: self._adverts[peer].priority for peer in plan.down if peer in self._adverts}
        if self.holders(now).keys().isdisjoint(plan.down):
            self._stale_holder_since = None
        elif self._stale_holder_since is None:
            self._stale_holder_since = now

    def to_outbid(self, plan: FloatingPlan, role: Role, now: float) -> int:
        """Return the priority that this node must exceed if it is fit; 0 if there is none."""
        if role is Role.HOLDER:
            return max(self.stale.values(), default=0)
        if self._stale_holder_since is None:
            return 0
        earlier = sum(one.vrrp_address not in plan.down for one in plan.candidates[: plan.own])
        if now - self._stale_holder_since < FIRST_TURN_SECONDS + earlier * TURN_SECONDS:
            return 0
        # A second holder, which does not hear the first, must give way too.
        return max((self._adverts[peer].priority for peer in self.holders(now)), default=0)

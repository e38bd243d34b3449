"""Decides when a change of paths is reported to the managers. Pure.

Managers store each report and send it to all hosts, so short outages and the changing ports of
a NAT are left out.
"""

from collections.abc import Collection, Mapping

from agent.mesh.paths.candidates import host_of
from agent.mesh.paths.greeting import NEVER
from shoal.model.mesh import MeshReport, SeenEndpoint

_FIRST_PAUSE_SECONDS, _LAST_PAUSE_SECONDS = 1.0, 60.0
_NEW_ADDRESS_SECONDS = 0.8
_LOST_SECONDS = 30.0
_NEW_PORT_SECONDS = 600.0


class Reporter:
    """Follows the direct paths with a delay. `reported` is what the managers already have."""

    def __init__(self, reported: Mapping[str, str]) -> None:
        self._seen = dict(reported)
        self._changes: dict[str, tuple[str, float]] = {}  # peer -> new IP address, since
        self._last: MeshReport | None = None
        self._sent = NEVER
        self._pause = _FIRST_PAUSE_SECONDS

    def next_report(
        self,
        own_addresses: tuple[str, ...],
        direct: Mapping[str, str],
        peers: Collection[str],
        now: float,
    ) -> MeshReport | None:
        """Return a new report if one is due; `direct` has the working endpoints by peer."""
        self._follow(direct, peers, now)
        if now < self._sent + self._pause:
            return None
        seen = (SeenEndpoint(peer=peer, endpoint=e) for peer, e in sorted(self._seen.items()))
        report = MeshReport(own_addresses=own_addresses, seen=tuple(seen))
        if report == self._last:
            return None
        is_after_calm = now - self._sent > 2 * _LAST_PAUSE_SECONDS
        doubled = min(2 * self._pause, _LAST_PAUSE_SECONDS)
        self._pause = _FIRST_PAUSE_SECONDS if is_after_calm else doubled
        self._last, self._sent = report, now
        return report

    def _follow(self, direct: Mapping[str, str], peers: Collection[str], now: float) -> None:
        seen, changes = {}, {}
        for peer in peers:
            endpoint, new = self._seen.get(peer, ""), direct.get(peer, "")
            if new != endpoint:
                host, since = self._changes.get(peer, (None, now))
                since = since if host == host_of(new) else now
                if now - since >= _delay(endpoint, new):
                    endpoint = new
                else:
                    changes[peer] = (host_of(new), since)
            if endpoint:
                seen[peer] = endpoint
        self._seen, self._changes = seen, changes


def _delay(old: str, new: str) -> float:
    """Return how long a change must last before it is reported."""
    if not new:
        return _LOST_SECONDS
    return _NEW_PORT_SECONDS if host_of(old) == host_of(new) else _NEW_ADDRESS_SECONDS

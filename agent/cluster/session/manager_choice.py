"""Chooses a manager to connect to at random, avoiding recent failures. Pure.

Weights work as in swarmkit (`remotes`): success and failure move a manager's weight between
bounds, so a recovered manager is soon used again. The random source is an argument.
"""

from collections.abc import Iterable

from shoal.common.aio.backoff import RandomSource
from shoal.model.assignment import ManagerAddress

BEST = 16
WORST = 1


class KnownManagers:
    """The managers that this node knows, with a weight for each."""

    def __init__(self, known: Iterable[ManagerAddress] = ()) -> None:
        self._weights: dict[str, int] = {}
        self.replace(known)

    def replace(self, known: Iterable[ManagerAddress]) -> None:
        """Replace the list, keeping known weights. An empty list is ignored.

        A node that forgot all managers could never reconnect.
        """
        addresses = [manager.address for manager in known if manager.address]
        if addresses:
            self._weights = {a: self._weights.get(a, BEST) for a in addresses}

    def add(self, address: str) -> None:
        """Add an address until the next `replace`; a known one keeps its weight."""
        self._weights.setdefault(address, BEST)

    def addresses(self) -> tuple[str, ...]:
        """Return all addresses, the best first."""
        return tuple(sorted(self._weights, key=lambda a: (-self._weights[a], a)))

    def choose(self, rng: RandomSource, avoid: str = "") -> str:
        """Pick an address by weight, `avoid` only as a last resort; "" if none."""
        candidates = [a for a in self._weights if a != avoid] or list(self._weights)
        left = rng.random() * sum(self._weights[a] for a in candidates)
        for address in candidates:
            left -= self._weights[address]
            if left < 0:
                return address
        return candidates[-1] if candidates else ""

    def succeeded(self, address: str) -> None:
        """Record that the manager opened a session."""
        if address in self._weights:
            self._weights[address] = BEST

    def failed(self, address: str) -> None:
        """Record that the manager did not respond, or that its session broke."""
        if address in self._weights:
            self._weights[address] = max(WORST, self._weights[address] // 4)

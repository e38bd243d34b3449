"""Chooses the manager to connect to: at random, but rarely one that failed lately. Pure.

Weights as in swarmkit (`remotes`): success and failure move a manager's weight between bounds,
so that a manager that is back is soon used again. The random source is an argument. Used by
`agent.cluster.cluster_agent`.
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
        """Replace the list; managers that stay keep their weight. An empty list is ignored.

        A node that forgot all managers could never reconnect.
        """
        addresses = [manager.address for manager in known if manager.address]
        if addresses:
            self._weights = {a: self._weights.get(a, BEST) for a in addresses}

    def addresses(self) -> tuple[str, ...]:
        """Return all addresses, the best first."""
        return tuple(sorted(self._weights, key=lambda a: (-self._weights[a], a)))

    def choose(self, rng: RandomSource, avoid: str = "") -> str:
        """Return one by weight; `avoid` only if there is no other; "" if none is known."""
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
        """Record that the manager did not answer, or that its session broke."""
        if address in self._weights:
            self._weights[address] = max(WORST, self._weights[address] // 4)

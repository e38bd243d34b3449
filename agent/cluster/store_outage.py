"""Tells whether this manager's etcd is down, for the node's description."""

from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem
from shoal.model.store_health import ETCD_CRASHES, store_outage

CHECK_SECONDS = 1.0
RECOVERED_SECONDS = 15.0
"""After this long without a crash, etcd counts again, although its problem lasts longer."""


class StoreOutage:
    """Follows the host's problems, which are on a tmpfs."""

    def __init__(self, problems: HostProblems) -> None:
        self._problems = problems
        self._outage: HostProblem | None = None
        self._checked_at = self._changed_at = float("-inf")

    def is_ongoing(self) -> bool:
        if (now := monotonic()) - self._checked_at >= CHECK_SECONDS:
            self._checked_at = now
            if (outage := store_outage(self._problems.all())) != self._outage:
                self._outage, self._changed_at = outage, now  # each crash changes its problem
        if self._outage is None:
            return False
        return self._outage.id != ETCD_CRASHES or now - self._changed_at < RECOVERED_SECONDS

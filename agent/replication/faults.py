"""What a primary does about I/O errors, beyond restarting the volume."""

from agent.replication.data_path import Fault
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic

RESIGN_SECONDS = 30.0
"""How long an unfit primary waits to be replaced before it tries to go on."""
COPY_PAUSES = Backoff(first=30.0, cap=3600.0)
"""Before a copy with disk errors is used again, since each error restarts the service."""


class Faults:
    """The recent faults of one primary."""

    def __init__(self) -> None:
        self._resign_until = self._avoid_copy_until = 0.0
        self._pauses = COPY_PAUSES.without_jitter()

    def add(self, fault: Fault) -> None:
        if fault is Fault.LOCAL_DISK:
            self.resign()
        elif fault is Fault.OTHER_COPY:
            self._avoid_copy_until = monotonic() + next(self._pauses)

    def resign(self) -> None:
        """Ask for the other copy's promotion for a while, rather than for its drop."""
        self._resign_until = monotonic() + RESIGN_SECONDS

    @property
    def should_resign(self) -> bool:
        return monotonic() < self._resign_until

    @property
    def avoids_copy(self) -> bool:
        return monotonic() < self._avoid_copy_until

    @property
    def text(self) -> str:
        """For the node's report; empty without a recent fault."""
        if self.avoids_copy:
            return "the other copy's disk has had an I/O error: check that node's kernel log"
        return ""

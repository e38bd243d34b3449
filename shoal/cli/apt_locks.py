"""Recognizes that apt or dpkg failed because another process holds one of their locks.

Callers retry, because apt's own timeout covers only one of its three locks.
"""

import re

from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition

LOCK_SECONDS = 900
RETRY_SECONDS = 3
WAIT_VARIABLE = "SHOAL_APT_WAIT"
"""If it is `no`, `shoal install` fails at a lock: its caller shows the wait and retries."""

_LOCKED = re.compile(r"^E: Could not get lock |^dpkg: error: .* locked by", re.MULTILINE)
_HOLDER = re.compile(r"process \d+ \([^)]*\)|process with pid \d+")


def lock_obstacle(output: str, since: float) -> str:
    """Return who holds the lock that a failed command needed; empty for other failures.

    Raises FailedPrecondition if the first attempt, at `since`, was too long ago.
    """
    if not _LOCKED.search(output):
        return ""
    holder = printable(found[0]) if (found := _HOLDER.search(output)) else "a process"
    if monotonic() - since > LOCK_SECONDS:
        raise FailedPrecondition(
            f"{holder} has held apt's lock for {LOCK_SECONDS // 60} minutes. Run the"
            " command again when it has ended."
        )
    return f"{holder} holds apt's lock"

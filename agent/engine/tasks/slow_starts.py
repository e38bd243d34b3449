"""How long a starting task may be unhealthy before it is stopped. Pure.

A database recovering from a crash can need longer than its health check allows, and would be
killed at every start. So each start that never becomes healthy doubles the time for the next
one in its slot. A changed spec resets the time, so a bad update still fails quickly.
"""

import hashlib

import msgspec

from shoal.model.assignment import AssignedTask

_MAX_SLOTS = 1000


class SlowStarts:
    """Remembers task starts on this host that never became healthy, in memory only."""

    def __init__(self) -> None:
        self._seconds: dict[tuple[str, int], tuple[bytes, float]] = {}

    def allowed_seconds(self, task: AssignedTask) -> float:
        """Return how long after its start the task may stay unhealthy."""
        spec, seconds = self._seconds.get((task.service_id, task.slot), (b"", 0.0))
        return 2 * seconds if seconds and spec == _digest(task) else 0.0

    def failed(self, task: AssignedTask, seconds: float) -> None:
        """Record that the task was stopped after `seconds` without becoming healthy."""
        self.forget(task)
        self._seconds[task.service_id, task.slot] = _digest(task), seconds
        if len(self._seconds) > _MAX_SLOTS:
            del self._seconds[next(iter(self._seconds))]

    def forget(self, task: AssignedTask) -> None:
        self._seconds.pop((task.service_id, task.slot), None)


def _digest(task: AssignedTask) -> bytes:
    """Hash the spec without the task's id, which templates can insert."""
    spec = msgspec.json.encode(task.container).replace(task.id.encode(), b"")
    return hashlib.sha256(spec).digest()

"""Decides which changes of other nodes' tasks can wait, and how long. Pure.

Every node on a network gets every change of its tasks, so that work grows with the square of
the cluster. A change is urgent if a connection could fail without it: a new endpoint, a
service's first backend, a backend that stops. The others go out with the next message, or
when the node has had time for its own work.
"""

from collections.abc import Sequence

from manager.serving import gets_requests, holds_requests
from manager.view import View
from shoal.model.apps.versions import app_of
from shoal.model.changes import Event
from shoal.model.endpoint_options import has_fixed_address
from shoal.model.ids import NetworkID, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState

SMALL_CLUSTER = 8
"""With up to this many nodes, every change is sent at once."""
MOST_SECONDS = 1.0
"""The longest that a change waits."""
_PAUSE_FACTOR = 4
"""A node that needed one unit of time for a message gets a pause of this many."""
_PAUSE_SECONDS_PER_NODE = 0.01
"""Sets the shortest pause, because the managers send each change to every node."""


class Urgency:
    """Classifies one batch of store events; `view` has all of them applied."""

    def __init__(self, view: View, events: Sequence[Event]) -> None:
        self._view = view
        self._changed = {event.object.id for event in events}
        self._served: dict[tuple[ServiceID, frozenset[NetworkID]], bool] = {}

    def can_wait(self, event: Event) -> bool:
        """Whether nodes other than a task's own can do without this change for a moment."""
        before, after = event.before, event.after
        if isinstance(before, Service) and isinstance(after, Service):
            return _visible_of_service(before) == _visible_of_service(after)
        task = event.object
        if not isinstance(task, Task) or self._affects_other_endpoints(task):
            return False
        if not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED:
            return task.status.state < TaskState.ASSIGNED
        if before.ended or not before.wanted:
            return True  # it has stopped serving earlier
        return isinstance(after, Task) and self._is_only_progress(before, after)

    def _affects_other_endpoints(self, task: Task) -> bool:
        spec = task.service_spec
        return has_fixed_address(spec) or bool(self._view.sidecars_of(spec.name))

    def _is_only_progress(self, before: Task, after: Task) -> bool:
        """Whether a task only advances in its start, and no client depends on that."""
        if after.ended or not after.wanted or before.status.state >= TaskState.RUNNING:
            return False
        if _placement(before) != _placement(after):
            return False
        # The tasks of an app reach its starting tasks while none is serving.
        needed = TaskState.STARTING if app_of(after.service_spec.labels) else TaskState.RUNNING
        return after.status.state < needed or self._has_earlier_backend(after)

    def _has_earlier_backend(self, task: Task) -> bool:
        """Whether a task that this batch leaves unchanged serves on the same networks."""
        key = task.service_id, _networks(task)
        if key not in self._served:
            self._served[key] = any(
                other.id not in self._changed
                and gets_requests(self._view, other)
                and _networks(other) == key[1]
                for other in self._view.tasks_of_service(task.service_id)
            )
        return self._served[key]


def _visible_of_service(service: Service) -> object:
    return service.spec, service.endpoint, service.registry_auth, holds_requests(service)


def _placement(task: Task) -> object:
    return task.node_id, task.networks, task.attached


def _networks(task: Task) -> frozenset[NetworkID]:
    return frozenset(attachment.network_id for attachment in task.networks)


class DeferredChanges:
    """Tells when to send one agent the changes that can wait. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._deadline: float | None = None
        self._busy_since: float | None = None
        self._applied_at = float("-inf")
        self._pause = 0.0
        self._shortest_pause = 0.0

    def add(self, now: float, nodes: int) -> bool:
        """Record a change that can wait; return whether it is the first."""
        if self._deadline is not None:
            return False
        self._deadline = now + MOST_SECONDS
        self._shortest_pause = nodes * _PAUSE_SECONDS_PER_NODE
        return True

    def clear(self) -> None:
        """Record that the assignments were built with all changes so far."""
        self._deadline = None

    def sent(self, now: float) -> None:
        """Record that the agent got a message."""
        if self._busy_since is None:
            self._busy_since = now

    def applied(self, now: float) -> None:
        """Record that the agent has applied all messages."""
        if self._busy_since is not None:
            self._applied_at, self._pause = now, _PAUSE_FACTOR * (now - self._busy_since)
            self._busy_since = None

    def seconds_left(self, now: float) -> float | None:
        """Return how long the changes can still wait; None if there are none."""
        if self._deadline is None:
            return None
        due = self._deadline
        if self._busy_since is None:
            due = min(due, self._applied_at + max(self._pause, self._shortest_pause))
        return max(0.0, due - now)

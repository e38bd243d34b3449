"""Decides which changes of other nodes' tasks can wait, and how long. Pure.

Every node on a network needs all its endpoints, and a message costs a node far more than an
endpoint in it. A change is urgent if a connection could fail without it: a new endpoint, a
service's first backend, a backend that stops. So is the last task of a service that starts.
The others go out with the next message, or when their burst is over. A stop-first successor
starts only after a backend has stopped, so its endpoint can go out with that stop.
"""

import math
from collections.abc import Sequence

from manager.state.serving import gets_requests, is_updating, is_wanted_and_running
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.changes import Event
from shoal.model.ids import NetworkID, ServiceID
from shoal.model.objects import Service, Task
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.states import TaskState

SMALL_CLUSTER = 8
"""With up to this many nodes, every change is sent at once."""
LARGE_CLUSTER = 50
"""The next two times hold from this many nodes on, and are shorter in proportion below."""
QUIET_SECONDS = 1.0
"""A burst is over when no change has come for this long."""
MOST_SECONDS = 5.0
"""The longest that a change waits."""


class Urgency:
    """Classifies one batch of store events; `view` has all of them applied."""

    def __init__(self, view: View, events: Sequence[Event]) -> None:
        self._view = view
        self._changed = {event.object.id for event in events}
        self._served: dict[tuple[ServiceID, frozenset[NetworkID]], bool] = {}
        self._unsettled: dict[ServiceID, bool] = {}

    def can_wait(self, event: Event) -> bool:
        """Whether nodes other than a task's own can do without this change for a moment."""
        before, after = event.before, event.after
        if isinstance(before, Service) and isinstance(after, Service):
            return _visible_of_service(before) == _visible_of_service(after)
        task = event.object
        if not isinstance(task, Task) or self._affects_other_endpoints(task):
            return False
        if not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED:
            return task.status.state < TaskState.ASSIGNED or self._awaits_stop(task)
        if before.ended or not before.wanted:
            return True  # it has stopped serving earlier
        return isinstance(after, Task) and self._is_only_progress(before, after)

    def _affects_other_endpoints(self, task: Task) -> bool:
        spec = task.service_spec
        return has_fixed_address(spec) or bool(self._view.sidecars_of(spec.name))

    def _awaits_stop(self, task: Task) -> bool:
        """Whether the task is held until a backend on all its networks stops.

        The leader never starts it earlier, and that stop wakes all nodes on those networks.
        """
        old = kept_predecessor(self._view, task)
        if old is None or task.desired_state is not TaskState.READY:
            return False
        return is_wanted_and_running(old) and _networks(task) <= _networks(old)

    def _is_only_progress(self, before: Task, after: Task) -> bool:
        """Whether a task only advances in its start, and no client depends on that."""
        if after.ended or not after.wanted or before.status.state >= TaskState.RUNNING:
            return False
        if _placement(before) != _placement(after):
            return False
        # The tasks of an app reach its starting tasks while none is serving.
        needed = TaskState.STARTING if app_of(after.service_spec.labels) else TaskState.RUNNING
        if after.status.state < needed:
            return True
        return self._has_earlier_backend(after) and self._has_more_to_come(after.service_id)

    def _has_more_to_come(self, identity: ServiceID) -> bool:
        """Whether the service is being updated, or still starts a task."""
        if identity not in self._unsettled:
            service = self._view.service(identity)
            self._unsettled[identity] = bool(service and is_updating(service)) or any(
                task.wanted and TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING
                for task in self._view.tasks_of_service(identity)
            )
        return self._unsettled[identity]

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
    return service.spec, service.endpoint, service.registry_auth, is_updating(service)


def _placement(task: Task) -> object:
    return task.node_id, task.networks, task.attached


def _networks(task: Task) -> frozenset[NetworkID]:
    return frozenset(attachment.network_id for attachment in task.networks)


class DeferredChanges:
    """Tells when to send one agent the changes that can wait. Times are monotonic seconds.

    A change after a quiet time is due at once. Those of a burst are due when it is over, or
    has lasted long. Both times grow with the cluster, as its bursts do, so the number of
    messages does not.
    """

    def __init__(self) -> None:
        self._quiet_from = -math.inf
        self._deadline: float | None = None

    def add(self, now: float, nodes: int) -> bool:
        """Record a change that can wait; return whether it is the first since `clear`."""
        share = min(1.0, nodes / LARGE_CLUSTER)
        is_first = self._deadline is None
        if is_first:
            self._deadline = now + (share * MOST_SECONDS if now < self._quiet_from else 0.0)
        self._quiet_from = now + share * QUIET_SECONDS
        return is_first

    def clear(self) -> None:
        """Record that the assignments were built with all changes so far."""
        self._deadline = None

    def seconds_left(self, now: float) -> float | None:
        """Return how long the changes can still wait; None if there are none."""
        if self._deadline is None:
            return None
        return max(0.0, round(min(self._deadline, self._quiet_from) - now, 3))

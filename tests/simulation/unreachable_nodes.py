"""Checks that no healthy task is stopped merely because its node was unreachable.

It may be stopped once a replacement has taken over, and for every reason that would also stop
it on a reachable node.
"""

from manager.store.keys import object_key
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Task
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, parse_cause
from tests.simulation.slots import creation_order, ended_by_itself, slot_key_of
from tests.simulation.truth import STALE, Revision, Truth
from tests.simulation.updates import is_misplaced, makes_same_tasks


class UnreachableNodes:
    """Checks the tasks that each revision stops."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._have_run: set[TaskID] = set()
        self._changed_by_user: dict[NodeID, float] = {}

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            match event.before, event.after:
                case _, Task() as task if task.status.state is TaskState.RUNNING:
                    self._have_run.add(task.id)
                case Node() as before, Node() as after if before.spec != after.spec:
                    self._changed_by_user[after.id] = revision.at
                case _:
                    continue
        for _, task in revision.stops():
            if self._only_reason_is_outage(task) and not self._has_successor(task):
                self._truth.report(
                    f"{self._truth.name(task)} was stopped for its node's outage,"
                    " and no successor has taken its place"
                )

    def _only_reason_is_outage(self, task: Task) -> bool:
        view = self._truth.view
        node = view.node(task.node_id) if task.node_id is not None else None
        service, stored = view.service(task.service_id), view.part(object_key(task))
        if node is None or service is None or stored is None:
            return False
        states = self._truth.recent_states(service)
        return (
            self._truth.recently_down(node.id)
            and stored.record.status.state is TaskState.RUNNING  # the leader knew that it ran
            and task.desired_state is TaskState.SHUTDOWN  # tasks of surplus slots are removed
            and node.spec.availability != Availability.DRAIN
            and self._truth.now() > self._changed_by_user.get(node.id, -STALE) + STALE
            and not (task.moves or parse_cause(task.reason).kind is Why.SHUTTING_DOWN)
            and not is_misplaced(self._truth, task, states)
            and all(makes_same_tasks(state.spec, task.service_spec) for state in states)
        )

    def _has_successor(self, task: Task) -> bool:
        return any(
            other.id != task.id and self._takes_place_of(other, task)
            for other in self._truth.view.tasks_of_service(task.service_id)
            if slot_key_of(other) == slot_key_of(task)
        )

    def _takes_place_of(self, other: Task, task: Task) -> bool:
        if other.wanted and other.id in self._have_run:
            return True
        if task.job_iteration is not None and ended_by_itself(other):
            # It has completed the slot, or used up its restart attempts.
            return (
                other.status.state is TaskState.COMPLETE or other.created_at > task.created_at
            )
        container = other.spec.container_spec
        has_volumes = bool(container and container.mounts and other.node_id)
        return has_volumes and creation_order(other) > creation_order(task)

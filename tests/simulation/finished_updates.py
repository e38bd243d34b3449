"""Checks that after an update every task has its service's spec.

No desired task may have another spec, whether rolled back or superseded. One exception: if a
slot's new task failed and the user allows failures, the old task keeps running. `updates`
checks that tasks with the right spec are never touched.
"""

from collections.abc import Iterable, Sequence

from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.view import is_shutting_down
from shoal.model.defaults import is_job
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.states import Availability, TaskState, UpdateState
from tests.simulation.slots import by_slot, ended_by_itself
from tests.simulation.truth import Revision, Truth

OVER = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


class FinishedUpdates:
    """Checks each service whose update has just ended."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            before, after = event.before, event.after
            if not isinstance(after, Service) or not _over(after):
                continue
            if not isinstance(before, Service) or not _over(before):
                for said in outdated_tasks(self._truth, after):
                    self._truth.report(said)


def outdated_tasks(truth: Truth, service: Service) -> Iterable[str]:
    """Return a message for each wanted task without its service's spec after an update."""
    if is_job(service.spec) or not _over(service):
        return
    outdated = OutdatedTasks(truth.view, service)
    for tasks in by_slot(truth.view.tasks_of_service(service.id)).values():
        for task in tasks:
            if not task.wanted or not outdated.includes(task):
                continue
            if task.node_id is not None and _left_out(truth, task.node_id):
                continue
            if not _serves_on(task, [other for other in tasks if not outdated.includes(other)]):
                yield f"{truth.name(task)} is wanted, and its version is not the service's"


def _left_out(truth: Truth, identity: NodeID) -> bool:
    """Whether the node is down or takes no tasks, so that its tasks are updated later."""
    node = truth.view.node(identity)
    paused = node is None or node.spec.availability != Availability.ACTIVE
    return paused or is_shutting_down(truth.view, identity) or truth.recently_unfit(identity)


def _over(service: Service) -> bool:
    return service.update_status is not None and service.update_status.state in OVER


def _serves_on(task: Task, new: Sequence[Task]) -> bool:
    """Whether a task may keep running because its replacement ended or is late."""
    late = any(other.wanted and other.status.state < TaskState.RUNNING for other in new)
    return task.status.state is TaskState.RUNNING and (
        late or any(ended_by_itself(other) for other in new)
    )

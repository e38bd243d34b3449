"""Checks that a local restart looks to the cluster like a container that never crashed."""

from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState
from tests.doubles.fake_controller import ContainerEvent
from tests.simulation.truth import Revision, Truth

_ENDS = (TaskState.COMPLETE, TaskState.FAILED, TaskState.SHUTDOWN)


class Restarts:
    """No task starts again after its end was stored, and none is stored as ended while it runs.

    `count` is the number of local restarts.
    """

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._ended: set[TaskID] = set()
        self._running_again: set[TaskID] = set()
        self.count = 0

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            if isinstance(task := event.after, Task) and task.status.state in _ENDS:
                self._ended.add(task.id)
                if task.id in self._running_again:
                    self._truth.report(f"{self._truth.name(task)} has ended, and runs again")

    def container_event(self, node: NodeID, task: TaskID, event: ContainerEvent) -> None:
        if event is ContainerEvent.RESTARTED:
            self.count += 1
            self._running_again.add(task)
            if task in self._ended:
                self._truth.report(f"task {task} has ended, and {node} started it again")
        elif event is not ContainerEvent.STOPPING:
            self._running_again.discard(task)

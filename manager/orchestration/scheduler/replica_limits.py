"""Counts a service's tasks toward its limit of replicas per node. Pure.

Tasks of older specs count too, or an update would fill a node twice. An old task does not count
against its own successor, nor once that successor has a node.
"""

from collections import Counter
from collections.abc import Sequence

from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.states import TaskState


class ReplicaCounts:
    """The counts for the pending tasks of one spec version; empty if it has no limit.

    `assigned`: tasks that this scheduling pass has placed, which the view shows as pending.
    """

    def __init__(
        self, view: View, pending: Sequence[Task], assigned: Sequence[Task] = ()
    ) -> None:
        first = pending[0]
        placement = first.spec.placement
        has_limit = placement is not None and placement.max_replicas
        placed = [
            task
            for task in (
                (*view.tasks_of_service(first.service_id), *assigned) if has_limit else ()
            )
            if task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED
        ]
        updated = {_slot(task) for task in placed if task.spec_version == first.spec_version}
        self.per_node = Counter[NodeID]()
        self._old: dict[object, Counter[NodeID]] = {}
        for task in placed:
            node = NodeID(task.node_id or "")
            if task.spec_version == first.spec_version or task.moves:
                self.per_node[node] += 1
            elif _slot(task) not in updated:
                self.per_node[node] += 1
                self._old.setdefault(_slot(task), Counter())[node] += 1

    def replaced_by(self, task: Task) -> Counter[NodeID]:
        """Return the part of the counts that does not hold against a pending task."""
        return self._old.get(_slot(task), Counter())


def _slot(task: Task) -> object:
    return task.slot or task.node_id

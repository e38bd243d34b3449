"""The record of the node on which the scheduler keeps room for a task. Pure."""

from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import KeyedObject


class ReservedNode(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The node that keeps room for a task and its sidecars, keyed by the task's id.

    The scheduler writes it when an old task gives way to one that it cannot assign yet. A
    leader that ignores it places these tasks like any other.
    """

    table = "reserved-nodes"

    node_id: NodeID

    @property
    def task_id(self) -> TaskID:
        return TaskID(self.id.partition("/")[2])

"""Notices when a task on a down node begins or ceases to keep its requests. Pure.

That depends on other tasks, nodes and records, so the caches of routes cannot tell it from one
event. It is computed anew after each batch, but only while such a node exists.
"""

from collections.abc import Iterable

from manager.state.app_policies.unattended_tasks import is_unattended, keeps_requests
from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Task


class KeptBackends:
    """Follows the tasks for which `keeps_requests` holds."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._nodes: set[NodeID] = {node.id for node in view.nodes() if is_unattended(node)}
        self._kept = self._find()

    def note(self, events: Iterable[Event]) -> list[Task]:
        """Return the tasks for which the events have changed the answer."""
        for event in events:
            if isinstance(event.after, Node) and is_unattended(event.after):
                self._nodes.add(event.after.id)
            elif isinstance(event.object, Node):
                self._nodes.discard(event.object.id)
        before, self._kept = self._kept, self._find()
        return list(filter(None, map(self._view.task, sorted(before ^ self._kept))))

    def _find(self) -> set[TaskID]:
        tasks = (task for node in self._nodes for task in self._view.tasks_of_node(node))
        return {task.id for task in tasks if keeps_requests(self._view, task)}

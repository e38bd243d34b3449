"""Keeps a task on the node whose container has its slot's data outside volumes. Pure."""

from collections.abc import Sequence

from manager.state.lifecycle.kept_files import handover_to, home_of, stored_paths
from manager.state.node_fit.filters import Filter
from manager.state.view import View
from shoal.model.ids import TaskID
from shoal.model.objects import Node, Task
from shoal.model.shoal_labels import IGNORE_PATHS
from shoal.model.sidecars import is_sidecar
from shoal.model.stored_causes import StoredCause, Why

_FILES = "the files outside its volumes"
_WAY_OUT = f"to start without them, add the label {IGNORE_PATHS}=/"


def file_homes(view: View, tasks: Sequence[Task]) -> dict[TaskID, Node]:
    """Return the nodes on which tasks of one service must run. A sidecar follows its owner."""
    slots = {t.slot for t in view.tasks_of_service(tasks[0].service_id) if stored_paths(t)}
    return {
        task.id: node
        for task in tasks
        if task.slot in slots and task.node_id is None and not is_sidecar(task.service_spec)
        if (found := handover_to(view, task)) and (node := home_of(view, found.source))
    }


def waits_for_home(home: Node, refused: StoredCause) -> StoredCause:
    detail = f"which has {_FILES}; {_WAY_OUT}"
    return Why.WAITS_FOR_NODE(detail=detail, refusals=((home.name, refused),))


def only_at_home(home: Node) -> Filter:
    why = Why.OTHER(f"{home.name} has {_FILES}; {_WAY_OUT}")
    return lambda _demand, node, _load: None if node.id == home.id else why

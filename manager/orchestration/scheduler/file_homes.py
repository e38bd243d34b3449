"""Keeps a task on the node whose container has its slot's files outside volumes. Pure.

Recognized data requires that node. For any other files it is only preferred.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from manager.orchestration.scheduler.spread import label_readers
from manager.state.app_policies.kept_files import (
    file_source,
    handover_to,
    home_of,
    slots_with_files,
    stored_paths,
)
from manager.state.app_policies.local_restarts import has_worked
from manager.state.node_fit.filters import Filter
from manager.state.sidecars import is_living
from manager.state.view import View, creation_order
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Task
from shoal.model.shoal_labels import IGNORE_PATHS
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState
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


def preferred_homes(
    view: View,
    tasks: Sequence[Task],
    assigned: Iterable[Task],
    suits: Callable[[Node], bool],
    has_failed_often: Callable[[NodeID], bool],
) -> dict[TaskID, NodeID]:
    """Return the nodes on which tasks of one service would get files, and should stay.

    A replica leaves if that spreads the service more evenly. It leaves a node on which it keeps
    failing only if the program may work elsewhere, because its files would be left behind.
    `assigned` are the service's tasks that have got a node in this pass.
    """
    slots = slots_with_files(view, tasks[0].service_id)
    homes = {
        task.slot: node
        for task in tasks
        if task.node_id is None and not is_sidecar(task.service_spec)
        if (source := file_source(view, task, slots.get(task.slot, ())))
        if (node := home_of(view, source)) and suits(node)
    }
    if not homes:
        return {}
    others = _other_slots(view, tasks, assigned)
    running = {task.node_id for task in others if task.status.state is TaskState.RUNNING}
    placed = (node for task in others if task.node_id and (node := view.node(task.node_id)))
    spread = _Spread(tasks[0], [*placed, *homes.values()], filter(suits, view.nodes()))
    found = {}
    for task in sorted(tasks, key=lambda task: -task.slot):
        if (home := homes.get(task.slot)) is None or task.node_id is not None:
            continue
        may_work_elsewhere = bool(running - {home.id}) or not has_worked(view, task)
        if not (may_work_elsewhere and has_failed_often(home.id)) and not spread.leaves(home):
            found[task.id] = home.id
    return found


def _other_slots(view: View, tasks: Sequence[Task], assigned: Iterable[Task]) -> list[Task]:
    """Return the newest task that has a node, of each slot that has none of `tasks`."""
    own = {task.slot for task in tasks}
    living = filter(is_living, (*view.tasks_of_service(tasks[0].service_id), *assigned))
    placed = (task for task in living if task.node_id and task.slot not in own)
    return list({task.slot: task for task in sorted(placed, key=creation_order)}.values())


class _Spread:
    """Counts a service's replicas on each node, and in each branch of its preferences."""

    def __init__(self, task: Task, used: Sequence[Node], suitable: Iterable[Node]) -> None:
        self._readers = label_readers(task.spec.placement)
        self._counts = Counter(branch for node in used for branch in self._branches(node))
        self._suitable = list(suitable) if len(used) > 1 else []

    def leaves(self, home: Node) -> bool:
        """Whether a replica should leave a node. If so, count it on the emptiest one."""
        best = min(self._suitable, key=self._load, default=home)
        for here, there in zip(self._branches(home), self._branches(best), strict=True):
            if here != there:
                if self._counts[here] - self._counts[there] < 2:
                    return False
                self._counts.subtract(self._branches(home))
                self._counts.update(self._branches(best))
                return True
        return False

    def _load(self, node: Node) -> list[int]:
        return [self._counts[branch] for branch in self._branches(node)]

    def _branches(self, node: Node) -> list[tuple[str, ...]]:
        path = (*(read(node) for read in self._readers), node.id)
        return [path[: depth + 1] for depth in range(len(path))]


def waits_for_home(home: Node, refused: StoredCause) -> StoredCause:
    detail = f"which has {_FILES}; {_WAY_OUT}"
    return Why.WAITS_FOR_NODE(detail=detail, refusals=((home.name, refused),))


def only_at_home(home: Node) -> Filter:
    why = Why.OTHER(f"{home.name} has {_FILES}; {_WAY_OUT}")
    return lambda _demand, node, _load: None if node.id == home.id else why

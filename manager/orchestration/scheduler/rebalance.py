"""Rebalancing: returns tasks after a shutdown, and moves tasks to emptier nodes. Pure.

Runs per service, and only marks a task (`Task.moves`) and stores its target; the orchestrator
then replaces it in the update order. One task moves at a time, and never so that the spread
gets worse, so rebalancing converges. Nothing moves during a release, while a task is not
running, or until tasks and nodes have been stable for a while, so a flapping node attracts no
tasks. A move whose new task fails is called off, and not tried again.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta

import msgspec
from msgspec.structs import replace

from manager.orchestration.scheduler.movable import (
    failed_nodes,
    is_being_released,
    may_move,
    moves_unnoticed,
    nodes_with_room,
    oldest_first,
    takes_part,
)
from manager.orchestration.scheduler.move_targets import has_failed, only_on
from manager.orchestration.scheduler.schedule import try_placement
from manager.orchestration.scheduler.spread import label_readers
from manager.state.app_policies.found_data import has_found_data
from manager.state.cut_off_nodes import BrokenPaths
from manager.state.keyed_changes import put
from manager.state.serving import gets_requests, is_down
from manager.state.view import View, is_shutting_down
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group, Update
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.services.rebalancing import Move, TaskMoves
from shoal.model.states import Availability, TaskState

STABLE_FOR = timedelta(seconds=30)
"""How long tasks must have run, and nodes been unchanged, before a task moves."""
BETWEEN_RETURNS = timedelta(seconds=5)
"""How long tasks must have run before the next one returns to its node."""

LabelReader = Callable[[Node], str]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Follow a service's last move and its nodes' shutdowns, and begin the next move."""
    del ids
    service, stored = view.service(ServiceID(key)), view.keyed(TaskMoves, key)
    if service is None:
        return NOTHING
    if not takes_part(view, service):
        return Decision(groups=(Group((Delete(stored),), "no moves"),)) if stored else NOTHING
    moves = _ServiceMoves(view, service, stored, now)
    moves.note_shutdowns()
    moves.follow_move()
    moves.begin_move()
    return moves.decision()


class _ServiceMoves:
    """One decision about one service. Its steps edit `_record` and collect task changes."""

    def __init__(
        self, view: View, service: Service, stored: TaskMoves | None, now: datetime
    ) -> None:
        self._view, self._service, self._stored, self._now = view, service, stored, now
        self._record = stored or TaskMoves(id=TaskMoves.id_for(service.id), created_at=now)
        if self._record.spec_version != service.spec_version:
            self._record = replace(self._record, failed={}, spec_version=service.spec_version)
        self._history = oldest_first(view, service)
        self._tasks = [task for task in self._history if task.wanted]
        self._counts = Counter(task.node_id for task in self._tasks if task.node_id)
        self._changes: list[Change] = []
        self._wakes: list[datetime] = []

    def decision(self) -> Decision:
        record, changes = self._record, self._changes
        if not (record.origins or record.move or record.failed):
            changes += [Delete(self._stored)] if self._stored else []
        elif record != self._stored:
            changes.append(put(self._view, replace(record, updated_at=self._now)))
        reason = record.move.reason if record.move else "record the moves of tasks"
        return Decision(
            groups=(Group(tuple(changes), reason),) if changes else (),
            wake_at=min(self._wakes, default=None),
        )

    def _has_passed(self, time: datetime) -> bool:
        """Whether the time has come; if not, decide again then."""
        if time > self._now:
            self._wakes.append(time)
        return time <= self._now

    def _is_stable(self, node: Node) -> bool:
        if is_down(node) or node.lost_since or is_shutting_down(self._view, node.id):
            return False
        is_active = node.spec.availability not in (Availability.PAUSE, Availability.DRAIN)
        return is_active and self._has_passed(node.updated_at + STABLE_FOR)

    def note_shutdowns(self) -> None:
        """Remember the node of each slot that a shutdown moves, until the slot is back."""
        view, record = self._view, self._record
        origins = {
            task.slot: task.node_id
            for task in self._history
            if task.node_id and (task.wanted or task.moves) and not task.ended
            if is_shutting_down(view, task.node_id)
        }
        origins |= record.origins  # a second shutdown does not change where a slot belongs

        def is_away(slot: int, origin: NodeID) -> bool:
            nodes = {task.node_id for task in self._tasks if task.slot == slot}
            is_back = nodes == {origin} and not is_shutting_down(view, origin)
            return bool(nodes) and not is_back and view.node(origin) is not None

        self._record = replace(
            record,
            origins={slot: node for slot, node in origins.items() if is_away(slot, node)},
            failed={  # a reboot may cure a node
                node: at
                for node, at in record.failed.items()
                if view.node(node) and not is_shutting_down(view, node)
            },
        )

    def follow_move(self) -> None:
        """End the last move once its task has run for a while, or cannot succeed."""
        if (move := self._record.move) is None:
            return
        slot = [task for task in self._history if task.slot == move.slot]
        target = self._view.node(move.target)
        is_gone = target is None or is_down(target) or is_shutting_down(self._view, target.id)
        has_old_task = any(task.id == move.task_id for task in self._tasks)
        if is_gone or (has_old_task and has_found_data(self._view, self._service)):
            self._end_move(move)
        elif has_failed(self._view, self._service.id, move):
            self._end_move(move, is_failure=True)
        elif not (wanted := [task for task in slot if task.wanted]) or (
            all(
                task.id != move.task_id and task.status.state is TaskState.RUNNING
                for task in wanted
            )
            and self._has_passed(wanted[-1].status.timestamp + STABLE_FOR)
        ):
            self._end_move(move)

    def _end_move(self, move: Move, *, is_failure: bool = False) -> None:
        """Forget the move. An old task that still runs stays, and its replacement stops."""
        failed = {move.target: self._now} if is_failure else {}
        self._record = replace(
            self._record, move=None, failed={**self._record.failed, **failed}
        )
        old = self._view.task(move.task_id)
        if old is not None and old.wanted and old.moves == move.reason:
            self._changes.append(Update(replace(old, moves="", updated_at=self._now)))

    def begin_move(self) -> None:
        """Mark a task that returns to its node, or else the one that improves the spread."""
        view, service, tasks = self._view, self._service, self._tasks
        if not tasks or (len(tasks) == 1 and not self._record.origins):
            return
        if is_being_released(view, service) or any(
            task.moves or not gets_requests(view, task) for task in tasks
        ):
            return
        if any(is_shutting_down(view, node) for node in self._counts):
            return
        if self._record.origins and self._return_task():
            return
        self._spread()

    def _have_run_for(self, time: timedelta) -> bool:
        return self._has_passed(max(task.status.timestamp for task in self._tasks) + time)

    def _failed_nodes(self) -> set[NodeID]:
        return failed_nodes(self._view, self._service).union(self._record.failed)

    def _return_task(self) -> bool:
        """Return one slot, or forget those that cannot. False if no return is due now."""
        view, service, origins = self._view, self._service, self._record.origins
        nodes = filter(None, map(view.node, set(origins.values())))
        cut_off = BrokenPaths(view).nodes_to_avoid(self._tasks[0])
        stable = {n.id: n for n in nodes if self._is_stable(n) and n.id not in cut_off}
        if not stable:
            return False
        if not self._have_run_for(BETWEEN_RETURNS):
            return True
        is_movable = may_move(view, service, self._tasks) and moves_unnoticed(view, service)
        usable = stable.keys() - self._failed_nodes() if is_movable else set()
        for task in self._tasks:
            origin = origins.get(task.slot)
            if origin is None or origin not in usable or task.node_id is None:
                continue
            is_emptier = self._counts[origin] < self._counts[task.node_id]
            if is_emptier and self._place(task, [origin]):
                why = f"node {stable[origin].hostname or origin} is back after its shutdown"
                self._mark(task, origin, why)
                return True
        if stable.keys() == set(origins.values()):  # until then, a slot may still make room
            self._record = replace(self._record, origins={})
        return False

    def _spread(self) -> None:
        view, service, tasks, counts = self._view, self._service, self._tasks, self._counts
        readers = (*label_readers(service.spec.task_template.placement), _node_id)
        if len(readers) == 1 and max(counts.values()) == 1:
            return
        if not may_move(view, service, tasks):
            return
        failed = self._failed_nodes()
        candidates = {n.id: n for n in nodes_with_room(view, tasks) if n.id not in failed}
        nodes = [node for node in view.nodes() if node.id in candidates or node.id in counts]
        if _node_to_relieve(nodes, counts, candidates, readers) is None:
            return
        stable = [node.id for node in candidates.values() if self._is_stable(node)]
        source = _node_to_relieve(nodes, counts, stable, readers)
        if source is None or not self._have_run_for(STABLE_FOR):
            return
        last = [task for task in tasks if task.node_id == source.id][-1]
        if target := self._place(last, [node for node in stable if node != source.id]):
            name = source.name
            self._mark(last, target, f"another node has fewer tasks of the service than {name}")

    def _place(self, task: Task, nodes: Sequence[NodeID]) -> NodeID | None:
        """Return the node among these that the scheduler would give a replacement."""
        return try_placement(self._view, task, only_on(*nodes), self._now)[0]

    def _mark(self, task: Task, target: NodeID, why: str) -> None:
        move = Move(task_id=task.id, slot=task.slot, target=target, reason=why, at=self._now)
        self._record = replace(self._record, move=move)
        self._changes.append(Update(replace(task, moves=why, updated_at=self._now)))


def _node_id(node: Node) -> str:
    return node.id


class _Part(msgspec.Struct):
    """Nodes with the same value of a spread label, or one node, and their number of tasks."""

    nodes: list[Node]
    tasks: int


def _node_to_relieve(
    nodes: Sequence[Node],
    counts: Mapping[NodeID, int],
    candidates: Iterable[NodeID],
    readers: Sequence[LabelReader],
) -> Node | None:
    """Return the node to move a task from; None if no move improves the spread.

    A move helps if one part has at least two more tasks than another part that can take one. A
    part is all nodes with the same value of a spread label, or a single node at the lowest
    level. Balanced parts are searched recursively.
    """
    if not readers:
        return None
    candidates = frozenset(candidates)
    parts: dict[str, _Part] = {}
    for node in nodes:
        part = parts.setdefault(readers[0](node), _Part([], 0))
        part.nodes.append(node)
        part.tasks += counts.get(node.id, 0)
    possible = [
        part.tasks for part in parts.values() if any(n.id in candidates for n in part.nodes)
    ]
    full = max(parts.values(), key=lambda part: part.tasks, default=None)
    if full is not None and possible and full.tasks - min(possible) > 1:
        return max(full.nodes, key=lambda node: counts.get(node.id, 0))
    for part in parts.values():
        found = _node_to_relieve(part.nodes, counts, candidates, readers[1:])
        if found is not None:
            return found
    return None

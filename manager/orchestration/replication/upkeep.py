"""Keeps tasks and claims with each volume's primary, and forgets deleted copies. Pure."""

from collections.abc import Iterator
from datetime import datetime

from manager.orchestration.replication.changes import moved_claims
from manager.orchestration.replication.nodes import is_down
from manager.orchestration.scheduler.replicated_volumes import (
    hostname_of,
    is_missing_on,
    replicated,
)
from manager.orchestration.scheduler.volume_holds import mounted_volumes
from manager.orchestration.scheduler.volume_nodes import replication_of
from manager.orchestration.slots.transitions import stop
from manager.state.view import View, is_confirmed
from shoal.model.changes import Decision, Delete, Group
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Task
from shoal.model.replication.history import ChosenCopy
from shoal.model.replication.records import DiscardedCopy, Phase, ReplicatedVolume
from shoal.model.states import TaskState
from shoal.model.volumes.local_volumes import volume_mounts


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop the tasks that cannot use their replicated volumes; the orchestrator replaces them.

    Those of a node that is down are left to the orchestrator, like any other.
    """
    del key, ids
    volumes = view.all_keyed(ReplicatedVolume)
    groups = [
        Group((Delete(copy),), f"a copy of volume {copy.discard.name} is deleted")
        for copy in view.all_keyed(DiscardedCopy)
        if _is_done(view, copy)
    ]
    uids = {volume.record.uid for volume in volumes}
    groups += [
        Group((Delete(chosen),), "the volume of a chosen copy is gone")
        for chosen in view.all_keyed(ChosenCopy)
        if chosen.uid not in uids
    ]
    for task, node in _assigned_tasks(view) if volumes else ():
        mounted = replicated(view, mounted_volumes(view, task, node))
        if why := next(filter(None, (_why_stop(view, v, node) for v in mounted)), ""):
            groups.append(Group(stop([task], why, now), why))
    moves = (moved_claims(view, volume, volume.record.primary) for volume in volumes)
    groups += [Group(tuple(move), "claims follow the primary") for move in moves if move]
    return Decision(groups=tuple(groups))


def _is_done(view: View, copy: DiscardedCopy) -> bool:
    report = replication_of(view, copy.node_id)
    is_confirmed_by_node = report is not None and copy.discard in report.discarded
    return is_confirmed_by_node or view.node(copy.node_id) is None


def _assigned_tasks(view: View) -> Iterator[tuple[Task, NodeID]]:
    for task in view.tasks():
        node, is_live = task.node_id, task.wanted and not task.ended
        if node is None or not is_live or task.status.state < TaskState.ASSIGNED:
            continue
        if volume_mounts(task.service_spec) and not is_down(view, node):
            yield task, node


def _why_stop(view: View, volume: ReplicatedVolume, node: NodeID) -> str:
    record = volume.record
    if not is_confirmed(view, volume):
        is_missing = is_missing_on(view, volume, node)
        return f"the node no longer has volume {volume.name}" if is_missing else ""
    if (primary := record.successor or record.primary) != node:
        return f"volume {volume.name} moves to {hostname_of(view, volume, primary)}"
    if record.phase is Phase.CREATING:
        return f"volume {volume.name} is created"
    return "" if record.phase is Phase.REPLICATED else f"volume {volume.name} is converted"

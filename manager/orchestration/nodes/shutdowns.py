"""Takes a node through its machine's shutdown: the record, and its stages. Pure.

Both deciders are keyed by node. `follow_machine` runs before the deciders that read the record,
and `advance` after the scheduler, so that it sees the moves that have begun.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.slots.transitions import stop
from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.slots import stopping
from manager.orchestration.tasks.stop_order import dependents_of, has_container
from manager.state.keyed_changes import put
from manager.state.sidecars import is_blocked, is_living
from manager.state.stop_times import stop_time
from manager.state.view import (
    View,
    goes_on_alone,
    has_begun_shutdown,
    is_shutting_down,
    machine_of,
)
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group, Update
from shoal.model.defaults import (
    DEFAULT_STOP_GRACE,
    endpoint_of,
    is_job,
    is_on_host_network,
    stop_grace_period,
)
from shoal.model.ids import IdSource, NodeID
from shoal.model.ingress.routes import routes_of
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.objects import Node, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.shutdowns import (
    MAX_STOP_CONTAINERS_SECONDS,
    MOVE_SECONDS,
    RETURN_TIME,
    NodeShutdown,
    Stage,
)
from shoal.model.states import NodeState, TaskState
from shoal.model.stored_causes import Why

STOP_AFTER = timedelta(seconds=MOVE_SECONDS - 15)
"""When unfinished moves are given up, so that their tasks still leave rotation in time."""
RELEASE_AFTER = timedelta(seconds=MOVE_SECONDS - 5)


def moves_are_done(view: View, node: NodeID) -> bool:
    """Whether all that can leave a shutting-down node has left it, and runs elsewhere.

    Time does not make this true, unless the machine has begun to shut down.
    """
    record = view.keyed(NodeShutdown, node)
    return record is not None and record.stage is not Stage.MOVING


def tasks_in_grace(view: View, node: Node) -> list[tuple[Task, datetime]]:
    """Return the tasks that a node is stopping, each with the latest end of its grace period.

    An agent that has closed its session stops all of them. Tasks with the default period are
    left out, because every limit has room for that.
    """
    tasks = [t for t in view.tasks_of_node(node.id) if not t.ended and _has_long_grace(t)]
    if node.is_connected:
        return [(task, _end_of_grace(view, task)) for task in tasks if stopping(task)]
    since, limit = node.lost_since or node.down_since, MAX_STOP_CONTAINERS_SECONDS
    if since is None or not is_shutting_down(view, node.id):
        return []
    return [
        (task, since + min(stop_grace_period(task.spec), timedelta(seconds=limit)))
        for task in tasks
        if task.status.state >= TaskState.STARTING
    ]


def off_since(view: View, node: Node, now: datetime) -> datetime:
    """Return from when a node that has closed its session can be off; perhaps a later time."""
    ends = (end for _, end in tasks_in_grace(view, node))
    return max(ends, default=node.lost_since or node.down_since or now)


def _has_long_grace(task: Task) -> bool:
    return stop_grace_period(task.spec) > DEFAULT_STOP_GRACE and not _is_proxy(task)


def _end_of_grace(view: View, task: Task) -> datetime:
    return task.updated_at + stop_time(view, task.service_spec)


def follow_machine(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Create or delete a node's record, as its agent reports or stays away."""
    del ids
    node, record = view.node(NodeID(key)), view.keyed(NodeShutdown, key)
    machine = machine_of(view, NodeID(key))
    if node is not None and machine is not None and has_begun_shutdown(view, node):
        return _begin(view, node, machine.boot_id, now)
    if record is None or node is None:
        return NOTHING
    if node.left:
        return _deciding(Delete(record), reason="the node is gone")
    if not node.is_connected:
        since = node.lost_since or node.down_since or now
        due = off_since(view, node, now) + RETURN_TIME + view.stalled_since(since)
        if now < due:
            return Decision(wake_at=due)
        return _deciding(Delete(record), reason="the node has not returned")
    is_awaited = record.is_requested and record.began_at is None
    if is_awaited and machine is not None and machine.boot_id == record.boot_id:
        return NOTHING
    # Not earlier, or a task would leave its anonymous volume on a node that counts as down.
    is_back = node.state is NodeState.READY
    return _deciding(Delete(record), reason="the node is back") if is_back else NOTHING


def _begin(view: View, node: Node, boot_id: str, now: datetime) -> Decision:
    record = view.keyed(NodeShutdown, node.id)
    if record is None or record.boot_id != boot_id:
        record = NodeShutdown(id=NodeShutdown.id_for(node.id), created_at=now, boot_id=boot_id)
    elif record.began_at is not None and not is_in_future(record.began_at, now):
        return NOTHING
    begun = replace(record, began_at=now, updated_at=now)
    return _deciding(put(view, begun), reason=Why.SHUTTING_DOWN(node.name).text)


def advance(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Set a shutdown's stage, and stop the tasks that are due in it."""
    del ids
    node, record = view.node(NodeID(key)), view.keyed(NodeShutdown, key)
    if node is None or record is None or record.stage is Stage.RELEASED:
        return NOTHING
    if record.began_at is None:
        is_moving = _is_moving(view, node, record)
        return _entering(record, Stage.MOVING if is_moving else Stage.MOVED, now)
    if not has_begun_shutdown(view, node):
        return NOTHING
    if not _has_other_node(view, node):
        return _entering(record, Stage.RELEASED, now)
    return _wind_down(view, node, record, record.began_at, now)


def _wind_down(
    view: View, node: Node, record: NodeShutdown, began_at: datetime, now: datetime
) -> Decision:
    """After the moves, stop the tasks that get requests, and the ingress last.

    A task stops after its dependents. If one of these runs until the node is released, as a job
    does, the agent stops both in their order.
    """
    is_stopping = record.stage is Stage.STOPPING
    if not is_stopping and now < began_at + STOP_AFTER and _is_moving(view, node, record):
        return Decision(wake_at=began_at + STOP_AFTER)
    tasks = view.tasks_of_node(node.id)
    serving = [task for task in tasks if is_living(task) and _is_in_rotation(task)]
    serving = [t for t in serving if not any(map(has_container, dependents_of(view, t)))]
    others = [task for task in serving if not _is_proxy(task)]
    slow = [t for t in tasks if (not t.wanted and t.updated_at >= began_at) or _is_ending(t)]
    ends = [_end_of_grace(view, task) for task in slow if _has_long_grace(task)]
    release_at = max([began_at + RELEASE_AFTER, *ends])
    is_swapping = bool(ends) and _is_swapping(view, node)  # which follows the task's end
    why = Why.SHUTTING_DOWN(node.name).text
    if now < release_at and (others or is_swapping or any(map(_is_ending, tasks))):
        decision = _entering(record, Stage.STOPPING, now, *stop(others, why, now))
        return replace(decision, wake_at=release_at)
    return _entering(record, Stage.RELEASED, now, *stop(serving, why, now))


def _has_other_node(view: View, node: Node) -> bool:
    """Whether some node stays up, to take tasks or to send requests."""
    return any(
        other.id != node.id
        and other.state is NodeState.READY
        and not is_shutting_down(view, other.id)
        for other in view.nodes()
    )


def _is_swapping(view: View, node: Node) -> bool:
    records = (volume.record for volume in view.all_keyed(ReplicatedVolume))
    return any(r.primary == node.id and r.successor is not None for r in records)


def _awaits_drop(view: View, node: Node) -> bool:
    """Whether a primary that stays has yet to save a record without this node's copy."""
    for volume in view.all_keyed(ReplicatedVolume):
        record = volume.record
        if record.secondary == node.id and goes_on_alone(view, record):
            known = view.keyed(NodeReplication, record.primary)
            copy = known.report.copy_of(record.uid) if known and known.report else None
            if record.is_redundant or (copy is not None and copy.record.epoch < record.epoch):
                return True
    return False


def _is_moving(view: View, node: Node, record: NodeShutdown) -> bool:
    if _is_swapping(view, node) or _awaits_drop(view, node):
        return True
    return any(
        _is_ending(task) or _awaits_replacement(view, task, record)
        for task in view.tasks_of_node(node.id)
    )


def _is_ending(task: Task) -> bool:
    """An ingress is not awaited: it stays for as long as its WebSockets are open."""
    return stopping(task) and not _is_proxy(task) and task.attached is None


def _awaits_replacement(view: View, task: Task, record: NodeShutdown) -> bool:
    """Whether a task is replaced on another node. One without a suitable node is not."""
    is_marked = is_living(task) and bool(task.moves)
    is_stopped = not task.wanted and task.updated_at >= record.created_at
    if not (is_marked or is_stopped) or is_job(task.service_spec):
        return False
    successors = [
        other
        for other in view.tasks_of_service(task.service_id)
        if other.replaces == task.id and other.slot and is_living(other)
    ]
    if is_marked:
        return not any(map(is_blocked, successors))
    return any(t.status.state < TaskState.RUNNING and not is_blocked(t) for t in successors)


def _is_in_rotation(task: Task) -> bool:
    """Whether other nodes may send it requests. The others run until the agent stops them."""
    spec = task.service_spec
    if task.attached is not None or is_job(spec):
        return False
    is_reachable = bool(task.networks or endpoint_of(spec).ports)
    return (is_reachable and not is_on_host_network(task.spec)) or bool(
        routes_of(spec).backends
    )


def _is_proxy(task: Task) -> bool:
    return is_proxy(task.service_spec.name, task.spec.container_spec)


def _entering(record: NodeShutdown, stage: Stage, now: datetime, *stops: Update) -> Decision:
    """A group for each task: all of a node's tasks may not fit into one transaction."""
    groups = [Group((change,), "its node is shutting down") for change in stops]
    if stage is not record.stage:
        entered = Update(replace(record, stage=stage, updated_at=now))
        groups.append(Group((entered,), f"shutdown: {stage}"))
    return Decision(groups=tuple(groups))


def _deciding(change: Change, *, reason: str) -> Decision:
    return Decision(groups=(Group((change,), reason),))

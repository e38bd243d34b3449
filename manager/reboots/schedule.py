"""Begins the rolling reboots of the schedule. Pure."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.backup.due import next_time
from manager.orchestration.tasks.clock_skew import is_before_correction
from manager.reboots.requests import chosen_nodes, ended, new_queue, refusal
from manager.state.keyed_changes import put
from manager.state.pauses import REBOOTS
from manager.state.view import View
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.changes import Change, Update
from shoal.model.ids import IdSource, NodeID
from shoal.model.nodes.reboots import (
    CANCEL_COMMAND,
    QUEUE,
    SCHEDULE,
    QueueState,
    RebootSchedule,
    RollingReboot,
)

WINDOW = timedelta(hours=1)
"""A run that no leader has begun by then is left out: its time was chosen for low traffic."""


def why_paused(view: View) -> str:
    """Return why the schedule begins no reboot, or ""."""
    if REBOOTS.holds(view):
        return f"this cluster was created from a backup; `{TAKE_OVER_COMMAND}` resumes it"
    if (schedule := view.keyed(RebootSchedule, SCHEDULE)) and schedule.is_restored:
        return f"this cluster was restored from a backup; `{schedule.command}` resumes it"
    queue = view.keyed(RollingReboot, QUEUE)
    if queue is not None and queue.state is QueueState.STOPPED:
        return f"the last rolling reboot has stopped; `{CANCEL_COMMAND}` resumes the schedule"
    return ""


def due_changes(view: View, leader: NodeID, now: datetime, ids: IdSource) -> Iterator[Change]:
    """Yield the schedule's next time once it is due, and the queue of this run."""
    if (schedule := view.keyed(RebootSchedule, SCHEDULE)) is None:
        return
    if now < schedule.due_at and not is_before_correction(schedule.updated_at, now):
        return
    due_at = next_time(schedule.cron, now)
    yield Update(replace(schedule, due_at=due_at, updated_at=now))
    cluster, last = view.cluster(), view.keyed(RollingReboot, QUEUE)
    is_of_backup = cluster and cluster.forced_at and schedule.due_at <= cluster.forced_at
    if is_of_backup or not schedule.due_at <= now <= schedule.due_at + WINDOW:
        return
    if why_paused(view) or (last is not None and last.is_running):
        return
    if nodes := chosen_nodes(view, schedule.selection, _named(view, schedule), leader):
        queue = new_queue(view, schedule.selection, nodes, ids.new(), now)
        if why := refusal(view, nodes):
            queue = ended(queue, QueueState.STOPPED, why, now)
        yield put(view, replace(queue, is_scheduled=True))


def _named(view: View, schedule: RebootSchedule) -> Iterator[NodeID]:
    """A node that was replaced, or created anew from a backup, is found by its name."""
    for node_id, name in schedule.nodes.items():
        if view.node(node_id) is not None:
            yield node_id
        else:
            yield from (node.id for node in view.nodes() if node.name == name)

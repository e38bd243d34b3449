"""Keeps a volume's tasks stopped while it is being copied, or lacks its restored data. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.slots.transitions import stop
from manager.state.app_policies.restores import running_restore
from manager.state.view import View, adopted_volumes
from shoal.model.api.volume_backups import app_command
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.changes import NOTHING, Decision, Delete, Group, Update
from shoal.model.defaults import is_job
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Service, Task
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand
from shoal.model.states import TaskState
from shoal.model.stored_causes import StoredCause, Why


def mounted_volumes(view: View, task: Task, node: NodeID) -> set[str]:
    """Return the names that a task's volumes have on a node."""
    container, host = task.spec.container_spec, view.node(node)
    if container is None or host is None:
        return set()
    sources = (mount.source for mount in container.mounts if mount.type == "volume")
    return {expand(source, context_of(task, host)) for source in sources} | anonymous_volumes(
        view, task, node
    )


def anonymous_volumes(view: View, task: Task, node: NodeID) -> set[str]:
    """Return the anonymous volumes that a task has, or would inherit, on a node."""
    adopted = adopted_volumes(view, view.service(task.service_id))
    return set(adopted.names.values()) if adopted and adopted.node_id == node else set()


def users_of(view: View, volumes: tuple[str, ...], node: NodeID) -> list[Task]:
    """Return a node's assigned, unfinished tasks that mount any of these volumes."""
    return [
        task
        for task in view.tasks_of_node(node)
        if task.status.state >= TaskState.ASSIGNED
        and not task.ended
        and not mounted_volumes(view, task, node).isdisjoint(volumes)
    ]


def why_held(view: View, task: Task, node: NodeID) -> StoredCause | None:
    """Return a wait reason if the task's volume is being copied, or is still empty."""
    for hold in view.all_keyed(VolumeHold):
        if node in hold.nodes and (held := mounted_volumes(view, task, node) & {*hold.volumes}):
            return Why.VOLUME_HELD(min(held))
    reasons = (_why_empty(view, task, node, r) for r in view.all_keyed(UnfinishedRestore))
    return next(filter(None, reasons), None)


def awaits_held_volume(view: View, service: Service) -> bool:
    """Whether a server has a task that is to run once the copy of its volume has ended."""
    return not is_job(service.spec) and any(
        task.wanted and not mounted_volumes(view, task, node).isdisjoint(hold.volumes)
        for hold in view.all_keyed(VolumeHold)
        for node in hold.nodes
        for task in view.tasks_of_service(service.id)
    )


def _why_empty(
    view: View, task: Task, node: NodeID, record: UnfinishedRestore
) -> StoredCause | None:
    """A node that lacks the volume would create an empty one, so the task waits there too."""
    restore = running_restore(view, record.app)
    coming = {v.volume for v in restore.pending} if restore else ()
    for empty in record.empty:
        is_empty_here = node == empty.node_id or report_of(view, node).lacks(empty.volume)
        if not is_empty_here or empty.volume not in mounted_volumes(view, task, node):
            continue
        if empty.volume in coming:
            return Why.VOLUME_HELD(empty.volume)
        if empty.has_failed and record.failure is not None:
            return Why.UNRESTORED(
                empty.volume,
                f"whose restore has failed: {record.failure.error.rstrip('.')}. Restore it"
                " again (`shoal status` has the commands), or start without the data:"
                f" {app_command('restore', record.app, ('--start-empty',))}",
            )
    return None


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop the tasks that use held volumes, and delete the hold when it expires."""
    del ids
    hold = view.keyed(VolumeHold, key)
    if hold is None:
        return NOTHING
    until = hold.until + view.stalled_since(hold.updated_at)
    if now >= until:
        return Decision(groups=(Group((Delete(hold),), "the hold was not renewed"),))
    reason = f"volume {', '.join(hold.volumes)} is copied"
    users = [task for node in hold.nodes for task in users_of(view, hold.volumes, node)]
    if users and hold.stopped:  # the copy has begun, and would miss what such a task writes
        return Decision(groups=(Group((Delete(hold),), "the hold was broken"),))
    changes = list(stop(users, reason, now))
    if not users and not hold.stopped:
        changes.append(Update(replace(hold, stopped=True)))
    return Decision(groups=tuple(Group((change,), reason) for change in changes), wake_at=until)

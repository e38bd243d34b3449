"""Finds the task that a new one replaces as the writer of a node's files. Pure.

The scheduler assigns no task, and the orchestrator starts no prepared one, while there is one.
"""

import posixpath
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple

from manager.state.stop_times import stop_limit
from manager.state.view import View, adopted_volumes
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import mounts_in, update_rule
from shoal.model.formats.paths import is_within
from shoal.model.objects import EPOCH, Node, Service, Task
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand
from shoal.model.shoal_labels import OVERLAP, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, UpdateOrder
from shoal.model.stored_causes import StoredCause, Why
from shoal.model.volumes.data_mounts import Storage, data_mounts, storage_of
from shoal.model.volumes.locations import (
    NodeVolumeDetails,
    NodeVolumes,
    VolumeClaim,
    claim_name,
)


class FormerWriter(NamedTuple):
    """A task that may still write to a storage that its service has given up."""

    task: Task
    storage: Storage

    @property
    def wait_reason(self) -> StoredCause:
        service, used = self.task.service_spec.name, self.storage.description
        return Why.WAITS_FOR_TASK(self.task.id, f"of service {service} to stop using {used}")


def former_writer(view: View, task: Task, node: Node) -> FormerWriter | None:
    """Return the first of the `former_writers`."""
    return next(former_writers(view, task, node), None)


def former_writers(view: View, task: Task, node: Node) -> Iterator[FormerWriter]:
    """Yield the tasks of other services that must end before this one starts on the node.

    There are none if the task's own service already uses the files: the two have shared them.
    """
    service = view.service(task.service_id)
    if service is None or is_on(service.spec.labels, OVERLAP):
        return
    needed = _written(task, task.service_spec, node)
    for other in view.tasks_of_node(node.id) if needed else ():
        if other.service_id == service.id or not _may_run(other):
            continue
        for storage in _given_up(view, other, node, service.created_at):
            if not _overlaps(storage, needed) or _is_in_use(view, task, storage, node):
                continue
            if not (other.wanted and _replaces_nothing(view, service, task, storage)):
                yield FormerWriter(other, storage)


def awaits_grace_period(view: View, task: Task, now: datetime) -> bool:
    """Whether a task waits for a former writer that is still within its grace period."""
    return now < grace_period_end(view, task)


def grace_period_end(view: View, task: Task) -> datetime:
    """Return when the last former writer that a task waits for is overdue."""
    ends = (
        old.updated_at + view.stalled_since(old.updated_at) + stop_limit(view, old.service_spec)
        for old in _stopping_writers(view, task)
    )
    return max(ends, default=EPOCH)


def inherits_data(view: View, task: Task, before: Task) -> bool:
    """Whether a task will open files on its node that its predecessor writes."""
    if task.node_id != before.node_id:
        return False
    old = data_mounts(before.service_spec).values()
    return bool(adopted_volumes(view, view.service(task.service_id))) or any(
        _overlaps(storage, old) for storage in data_mounts(task.service_spec).values()
    )


def has_started(task: Task) -> bool:
    """Whether the task may have written to its volumes."""
    state = task.status.state
    if state in (TaskState.SHUTDOWN, TaskState.ORPHANED):
        return task.status.container is not None
    return TaskState.STARTING <= state <= TaskState.FAILED


def _stopping_writers(view: View, task: Task) -> list[Task]:
    if task.status.state > TaskState.READY or not mounts_in(task.service_spec):
        return []
    nodes = [view.node(task.node_id)] if task.node_id is not None else view.nodes()
    found = (former_writer(view, task, node) for node in nodes if node is not None)
    return [writer.task for writer in found if writer and not writer.task.wanted]


def _may_run(task: Task) -> bool:
    """Whether its container runs, or may start without a further decision."""
    is_assigned = task.status.state >= TaskState.ASSIGNED and not task.ended
    return is_assigned and task.desired_state is not TaskState.READY


def _given_up(view: View, task: Task, node: Node, rival_created_at: datetime) -> list[Storage]:
    """Return what a task writes, but its service no longer does.

    A service without replicas has given its files up only to services that were created later.
    A canary's candidate runs beside other tasks on purpose.
    """
    if is_candidate(task.service_spec.labels):
        return []
    service = view.service(task.service_id)
    if service is None or (
        task.desired_state is TaskState.REMOVE
        and task.updated_at <= rival_created_at
        and not any(other.wanted for other in view.tasks_of_service(service.id))
    ):
        return [*_written(task, task.service_spec, node), *_anonymous(view, task, node)]
    starts_first = update_rule(task.service_spec).order is UpdateOrder.START_FIRST
    if starts_first or task.spec_version == service.spec_version:
        return []
    kept = _written(task, service.spec, node)
    return [s for s in _written(task, task.service_spec, node) if not _overlaps(s, kept)]


def _anonymous(view: View, task: Task, node: Node) -> list[Storage]:
    """Return a task's anonymous volumes, which another service can mount by their names."""
    known = view.keyed(NodeVolumeDetails, node.id)
    reports = known.details.tasks if known is not None and known.details is not None else ()
    return [
        Storage("volume", name)
        for report in reports
        if report.task_id == task.id
        for name in report.names.values()
    ]


def _is_in_use(view: View, task: Task, storage: Storage, node: Node) -> bool:
    """Whether a replica, the task's predecessor or a job's earlier run has opened a storage.

    A network volume has the same files on every node.
    """
    known = view.keyed(NodeVolumes, node.id)
    is_remote = known is not None and storage.source in known.report.other
    return any(
        _overlaps(storage, _written(other, other.service_spec, node))
        for other in view.tasks_of_service(task.service_id)
        if (is_remote or other.node_id == node.id) and has_started(other)
        if not other.ended or other.id == task.replaces or _is_finished_run(other)
    )


def _is_finished_run(task: Task) -> bool:
    return task.job_iteration is not None and task.status.state is TaskState.COMPLETE


def _replaces_nothing(view: View, service: Service, task: Task, storage: Storage) -> bool:
    """Whether the task is a one-off, or returns to its volume after a scale to zero.

    It waits for no task that is still wanted, which a paused update keeps without a limit.
    """
    claim = view.keyed(VolumeClaim, claim_name(service.spec.name, task.slot, storage.source))
    returns = claim is not None and claim.task_created_at >= service.created_at
    return is_one_off(service.spec.labels) or (returns and task.replaces is None)


def _written(task: Task, spec: ServiceSpec, node: Node) -> list[Storage]:
    """Return a spec's writable mounts, with the names that they have for a task on a node."""
    found = (storage_of(mount) for mount in mounts_in(spec) if not mount.read_only)
    return [
        storage._replace(source=expand(storage.source, context_of(task, node)))
        for storage in found
        if storage is not None
    ]


def _overlaps(storage: Storage, others: Iterable[Storage]) -> bool:
    own = _path(storage)
    return any(is_within(own, path) or is_within(path, own) for path in map(_path, others))


def _path(storage: Storage) -> str:
    """A volume's path is relative, so it is never within a host path."""
    return posixpath.normpath(posixpath.join(storage.source, storage.subpath))

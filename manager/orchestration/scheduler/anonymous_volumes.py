"""Records the anonymous volumes of a service with one replica, for its next task. Pure.

As with Docker Compose, an image's `VOLUME` keeps its data when the container is replaced. This
applies to the services of `shoal deploy`; all others get new volumes for each task, as in
Swarm. Only a task's node knows its volumes, so the record is updated from agent reports.
"""

from collections.abc import Iterator, Mapping
from datetime import datetime

from manager.orchestration.scheduler.anonymous_claims import claim_changes
from manager.orchestration.scheduler.outdated_copies import recording
from manager.orchestration.scheduler.volume_claims import awaited_volumes
from manager.orchestration.scheduler.volume_nodes import details_of, node_of_copy
from manager.state.keyed_changes import delete, edit
from manager.state.view import View, has_one_pinned_replica
from manager.state.writer_handover import has_started
from shoal.model.apps.versions import ENGINE_API, AppVersion, app_of
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.states import TaskState, UpdateState
from shoal.model.volumes.locations import AnonymousVolumes, OutdatedCopy, VolumeClaim, copy_name

_SETTLED = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


def keeps_anonymous_volumes(view: View, service: Service) -> bool:
    """Whether the anonymous volumes of the service's task are passed on to the next one."""
    app = app_of(service.spec.labels)
    if not app or not has_one_pinned_replica(service.spec):
        return False
    return view.keyed(AnonymousVolumes, service.id) is not None or any(
        version.source != ENGINE_API and service.spec.name in version.services
        for version in view.all_keyed(AppVersion, app)
    )


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Update the anonymous volume record of one service."""
    del ids
    service, record = view.service(ServiceID(key)), view.keyed(AnonymousVolumes, key)
    changes: tuple[Change, ...] = ()
    if service is None or not is_on(service.spec.labels, PIN_VOLUMES, default=True):
        changes = (Delete(record), *_release_all(view, record)) if record is not None else ()
    elif keeps_anonymous_volumes(view, service):
        changes = tuple(_follow_task(view, service, record, now))
        if record is not None and not changes:
            changes = tuple(claim_changes(view, service, record, _in_use(view, service), now))
    elif record is not None:
        changes = tuple(_release_all(view, record))
        changes = changes or tuple(_release_if_replaced(view, service, record, now))
    return (
        Decision(groups=(Group(changes, "record anonymous volumes"),)) if changes else NOTHING
    )


def replacing(
    view: View, service: Service, node: Node, names: Mapping[str, str], now: datetime
) -> Iterator[Change]:
    """Yield changes that record new anonymous volumes and mark the old as outdated."""
    record, hostname = view.keyed(AnonymousVolumes, service.id), node.name
    if record is not None and (record.node_id, record.names) == (node.id, names):
        return
    yield from (
        edit(
            view,
            AnonymousVolumes,
            service.id,
            None,
            node_id=node.id,
            hostname=hostname,
            names=names,
        )
        if names
        else delete(view, AnonymousVolumes, service.id)
    )
    if record is None:
        return
    awaited = awaited_volumes(view, service, record)
    yield from (Delete(claim) for name, claim in awaited.items() if name not in names.values())
    before = node_of_copy(view, record.node_id, record.hostname)  # its host may have rejoined
    is_same_host = before is not None and before.id == node.id
    copies = (
        OutdatedCopy(
            id=OutdatedCopy.id_for(copy_name(record.node_id, name)),
            created_at=now,
            volume=name,
            node_id=record.node_id,
            hostname=record.hostname,
            service=service.spec.name,
            moved_to=hostname,
            path="" if name in names.values() else path,
        )
        for path, name in record.names.items()
        if not is_same_host or name not in names.values()
    )
    yield from recording(view, copies)


def _follow_task(
    view: View, service: Service, record: AnonymousVolumes | None, now: datetime
) -> Iterator[Change]:
    """Record the volumes of the only live task.

    With two tasks, do nothing: the new task of a start-first update must not adopt volumes.
    """
    tasks = _living_tasks(view, service)
    if len(tasks) != 1 or (found := _reported(view, tasks[0])) is None:
        return
    node, names = found
    if record is not None and not has_started(tasks[0]):
        return
    if record is not None and record.node_id == node.id and not _is_settled(service, tasks[0]):
        names = {**record.names, **names}  # a rollback needs the paths of the earlier image
    yield from replacing(view, service, node, names, now)


def _in_use(view: View, service: Service) -> set[str]:
    """Return the volumes of the service's started tasks.

    The tasks and the report of a node without a session may be those of a backup.
    """
    started = filter(has_started, _living_tasks(view, service))
    reports = [found for task in started if (found := _reported(view, task))]
    return {name for node, names in reports if node.is_connected for name in names.values()}


def _release_all(view: View, record: AnonymousVolumes) -> Iterator[Change]:
    names = set(record.names.values())
    return (Delete(claim) for claim in view.all_keyed(VolumeClaim) if claim.volume in names)


def _release_if_replaced(
    view: View, service: Service, record: AnonymousVolumes, now: datetime
) -> Iterator[Change]:
    """Drop the record of a scaled-up service once no task uses its volumes."""
    started = filter(has_started, _living_tasks(view, service))
    reports = [found for task in started if (found := _reported(view, task))]
    used = {name for _, names in reports for name in names.values()}
    if reports and used.isdisjoint(record.names.values()):
        yield from replacing(view, service, reports[0][0], {}, now)


def _living_tasks(view: View, service: Service) -> list[Task]:
    return [
        task for task in view.tasks_of_service(service.id) if task.wanted and not task.ended
    ]


def _reported(view: View, task: Task) -> tuple[Node, Mapping[str, str]] | None:
    node = view.node(task.node_id) if task.node_id is not None else None
    details = details_of(view, node.id) if node is not None else None
    if node is None or details is None:
        return None
    return next(
        ((node, reported.names) for reported in details.tasks if reported.task_id == task.id),
        None,
    )


def _is_settled(service: Service, task: Task) -> bool:
    status = service.update_status
    is_updated = status is None or status.state in _SETTLED
    return is_updated and task.status.state is TaskState.RUNNING

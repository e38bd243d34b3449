"""Records the anonymous volumes that services use now, which a backup may not know. Pure.

This has to precede the leader's first decision: a task that is replaced without the record gets
a successor with empty volumes.
"""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.backup.cluster_restore.node_records import States
from manager.backup.volumes.coverage import is_anonymous_excluded
from manager.orchestration.scheduler.anonymous_claims import is_unpinned, new_claim
from manager.orchestration.scheduler.anonymous_volumes import keeps_anonymous_volumes, replacing
from manager.orchestration.scheduler.outdated_copies import recording, records_of
from manager.orchestration.scheduler.volume_claims import awaited_volumes
from manager.orchestration.scheduler.volume_nodes import lost_disk
from manager.state.keyed_changes import insert
from manager.state.view import View, adopted_volumes
from shoal.model.changes import Change, Delete, Update
from shoal.model.cluster_backups import HostState
from shoal.model.objects import Node, Service
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.states import TaskState
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    OutdatedCopy,
    copy_name,
)

_Names = dict[str, str]
"""The names of volumes by their paths in the container."""


def record_current(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Give each service its current volumes, or keep them as outdated copies."""
    newest = {
        name: (node, names)
        for identity, state in sorted(states.items(), key=lambda item: item[1].stamp)
        if (node := view.node(identity)) is not None
        for name, names in (_of_running_tasks(view, state) | _claimed(state)).items()
    }
    for name, (node, names) in newest.items():
        service = view.service_named(name)
        if service is None or not is_on(service.spec.labels, PIN_VOLUMES, default=True):
            yield from recording(view, _as_outdated(name, node, names, now))
            continue
        record = view.keyed(AnonymousVolumes, service.id)
        outdated = records_of(view, node.id, names.values())
        # A node that was down during a move before the backup still has its old assignments.
        if not (outdated and record is not None and record.node_id not in states):
            yield from map(Delete, outdated)
            yield from replacing(view, service, node, names, now)
            yield from (
                Update(replace(claim, node_id=node.id, hostname=node.name))
                for volume, claim in awaited_volumes(view, service, record).items()
                if volume in names.values() and claim.node_id != node.id
            )


def claim_missing(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Make services wait for the volumes that were not found, as they do for named ones.

    A volume that backups exclude counts as a cache, which is not worth an outage.
    """
    for service, record, path in _missing(view, states):
        name, node = record.names[path], record.node_id
        is_cache = is_anonymous_excluded(service.spec, path) or is_unpinned(service.spec, path)
        if not is_cache and name not in awaited_volumes(view, service, record):
            place = lost_disk(node) if node in states else node
            yield insert(new_claim(service, name, place, record.hostname, now))


def not_found(view: View, states: States, *, are_awaited: bool) -> Iterator[str]:
    """Describe the missing volumes for which services wait, or else the other missing ones."""
    for service, record, path in _missing(view, states):
        if (record.names[path] in awaited_volumes(view, service, record)) == are_awaited:
            yield f"{service.spec.name} ({path} on {record.hostname})"


def _missing(view: View, states: States) -> Iterator[tuple[Service, AnonymousVolumes, str]]:
    """Yield the paths of the recorded volumes whose node lacks them or has not responded."""
    for service in view.services():
        if (record := adopted_volumes(view, service)) is not None:
            state = states.get(record.node_id)
            for path, name in record.names.items():
                if state is None or name not in state.volumes:
                    yield service, record, path


def _claimed(state: HostState) -> dict[str, _Names]:
    """Return what the last leader had recorded, also for stopped services."""
    found: dict[str, _Names] = {}
    for claim in state.assignments.volumes.claimed:
        if claim.adopted_at and claim.name in state.volumes:
            found.setdefault(claim.service, {})[claim.adopted_at] = claim.name
    return found


def _of_running_tasks(view: View, state: HostState) -> dict[str, _Names]:
    """Cover services without claims, such as those that were scaled up."""
    # COMPAT(stored 0.2): A leader before 0.3 wrote no claims for them.
    return {
        service.spec.name: dict(reported.names)
        for reported in state.task_volumes
        if reported.names and (task := view.task(reported.task_id)) is not None
        if task.desired_state is not TaskState.REMOVE and task.status.state is TaskState.RUNNING
        if (service := view.service(task.service_id)) and keeps_anonymous_volumes(view, service)
    }


def _as_outdated(
    service: str, node: Node, names: _Names, now: datetime
) -> Iterator[OutdatedCopy]:
    for path, name in names.items():
        yield OutdatedCopy(
            id=OutdatedCopy.id_for(copy_name(node.id, name)),
            created_at=now,
            volume=name,
            node_id=node.id,
            hostname=node.name,
            service=service,
            moved_to=node.name,
            path=path,
        )
